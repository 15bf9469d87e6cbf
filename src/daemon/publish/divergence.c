#include "daemon/publish/divergence.h"

#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/array.h"
#include "base/log.h"
#include "base/path.h"
#include "base/publish.h"
#include "base/utf8.h"

#define FILE_NAME "non-finite"

enum { NAMES_BYTES = 150, FILE_MAX = 64 << 20 };

/* Sums of severities (weights/non_finite.h). */
struct counts {
	uint64_t total;
	uint64_t faulty; /* the part that is not tolerated */
};

struct tensor {
	char *name;
	struct counts published, next;
	int has_risen; /* in the next version */
};

struct gw_divergence {
	struct tensor *tensors; /* in order of names; only those that have had such values */
	size_t count, room;
	int is_known;	      /* The totals are known, which they are not for a run that an older release began. */
	int is_first;	      /* The version that is observed has nothing to be compared with. */
	int err;	      /* of the observation */
	pthread_mutex_t lock; /* over the rest */
	struct gw_diag served, refused;
};

/* --- counting --- */

static struct tensor *find_tensor(struct gw_divergence *d, const char *name, int adds)
{
	const size_t low = GW_PARTITION_POINT(i, d->count, strcmp(d->tensors[i].name, name) < 0);
	char *copy;

	if (low < d->count && !strcmp(d->tensors[low].name, name))
		return &d->tensors[low];
	if (!adds)
		return NULL;
	copy = GW_ARRAY_ROOM(d->tensors, d->count, d->room, 16) ? NULL : strdup(name);
	if (!copy) {
		d->err = GW_ENOMEM;
		return NULL;
	}
	memmove(&d->tensors[low + 1], &d->tensors[low], (d->count++ - low) * sizeof *d->tensors);
	d->tensors[low] = (struct tensor){.name = copy};
	return &d->tensors[low];
}

static uint64_t less(uint64_t a, uint64_t b)
{
	return a > b ? a - b : 0;
}

static void count_tensor(void *ctx, const char *name, int is_whole, const struct gw_non_finite *found)
{
	struct gw_divergence *d = ctx;
	struct tensor *t = find_tensor(d, name, found->rose != 0);
	uint64_t rose, fell;

	if (!t)
		return;
	rose = is_whole ? less(found->rose, t->published.total) : found->rose;
	fell = is_whole ? less(t->published.total, found->rose) : found->fell;
	t->next.total = less(t->published.total + rose, fell);
	t->next.faulty = less(t->published.faulty, fell) + rose;
	t->has_risen = rose != 0;
	if (is_whole && (d->is_first || !d->is_known)) {
		t->next.faulty = d->is_first ? 0 : less(t->published.faulty, fell);
		t->has_risen = found->nans != 0;
	}
}

static void forget_next(struct gw_divergence *d)
{
	for (struct tensor *t = d->tensors; t < d->tensors + d->count; t++) {
		t->next = t->published;
		t->has_risen = 0;
	}
	d->err = 0;
}

void gw_divergence_observe(struct gw_divergence *d, int is_first, struct gw_diff_options *opt)
{
	if (!d)
		return;
	forget_next(d);
	for (size_t i = 0; is_first && i < d->count; i++)
		d->tensors[i].next = (struct counts){0};
	d->is_first = is_first;
	opt->non_finite = count_tensor;
	opt->non_finite_ctx = d;
}

int gw_divergence_is_absent(const struct gw_divergence *d)
{
	for (size_t i = 0; i < d->count; i++)
		if (d->tensors[i].next.total)
			return 0;
	return d->is_known && !d->err;
}

/* --- telling --- */

enum choice { FAULTY, NEWLY_FAULTY, TOLERATED_NAN };

/* Writes "a, b and 7 more", and returns how many tensors there are. Only the first name may exceed `room` bytes. */
static size_t list_names(const struct gw_divergence *d, enum choice which, size_t room, struct gw_diag *out)
{
	char names[sizeof out->text] = "";
	size_t named = 0, all = 0, n = 0;

	for (const struct tensor *t = d->tensors; t < d->tensors + d->count; t++) {
		if ((which != FAULTY && !t->has_risen) || !t->next.faulty != (which == TOLERATED_NAN))
			continue;
		if (!all || (named == all && n + strlen(t->name) < room))
			n += (size_t)snprintf(names + n, sizeof names - n, "%s%.*s", named++ ? ", " : "", NAMES_BYTES,
					      t->name);
		all++;
	}
	if (named < all)
		(void)snprintf(names + n, sizeof names - n, " and %zu more", all - named);
	(void)gw_utf8_clean(out->text, sizeof out->text, names);
	return all;
}

static void set_text(struct gw_divergence *d, struct gw_diag *text, const struct gw_diag *value)
{
	pthread_mutex_lock(&d->lock);
	*text = *value;
	pthread_mutex_unlock(&d->lock);
}

static void describe_published(struct gw_divergence *d)
{
	struct gw_diag names, text = {""};

	if (list_names(d, FAULTY, NAMES_BYTES, &names))
		(void)gw_diag_set(&text, GW_EINVAL, "NaN or infinity in %s", names.text);
	set_text(d, &d->served, &text);
	set_text(d, &d->refused, &(struct gw_diag){""});
}

static int refuse(struct gw_publish_job *j, const char *names)
{
	struct gw_diag text = {""};

	j->diverged = 1;
	(void)gw_diag_set(&text, GW_EINVAL, "version %llu was refused for NaN or infinity in %s",
			  (unsigned long long)j->to, names);
	set_text(j->divergence, &j->divergence->refused, &text);
	return gw_diag_set(
		&j->result.why, GW_EINVAL,
		"%s; nothing was published. Check whether training has diverged. If these values are intended, "
		"set publish.non_finite = warn",
		text.text);
}

/* If the run is rewound, the note also needs room to say so. */
static size_t warn(struct gw_publish_job *j, enum choice which, const char *what)
{
	struct gw_diag names, text = {""};
	const size_t count = list_names(j->divergence, which, j->rewinds || j->new_run ? 0 : NAMES_BYTES, &names);

	(void)gw_diag_set(&text, GW_EINVAL, "%s in %s", what, names.text);
	if (count)
		gw_publish_job_warn(j, text.text);
	return count;
}

int gw_divergence_check(struct gw_publish_job *j)
{
	const struct gw_divergence *d = j->divergence;
	struct gw_diag names;

	if (!d || d->err)
		return d ? d->err : 0;
	if (j->refuses_non_finite && list_names(d, NEWLY_FAULTY, NAMES_BYTES, &names))
		return refuse(j, names.text);
	if (!warn(j, FAULTY, "the weights have become NaN or infinite"))
		(void)warn(j, TOLERATED_NAN, "the checkpoint has NaN");
	return 0;
}

enum gw_trouble gw_divergence_trouble(struct gw_divergence *d, struct gw_diag *text)
{
	enum gw_trouble trouble;

	pthread_mutex_lock(&d->lock);
	trouble = d->served.text[0] ? GW_TROUBLE_NON_FINITE : GW_TROUBLE_NON_FINITE_REFUSED;
	*text = d->served.text[0] ? d->served : d->refused;
	pthread_mutex_unlock(&d->lock);
	return text->text[0] ? trouble : GW_TROUBLE_NONE;
}

/* --- the file: proto/STORE.md, "non-finite" --- */

static int save(const struct gw_divergence *d, const struct gw_publish_job *j)
{
	char *path = gw_path_join(j->ws.dir, FILE_NAME);
	struct gw_wr w;
	int err;

	gw_wr_init(&w, FILE_MAX);
	gw_wr_bytes(&w, j->result.manifest.b, sizeof j->result.manifest.b);
	gw_wr_u8(&w, (uint8_t)d->is_known);
	for (const struct tensor *t = d->tensors; t < d->tensors + d->count; t++) {
		if (!t->published.total)
			continue;
		gw_wr_u64(&w, t->published.total);
		gw_wr_u64(&w, t->published.faulty);
		gw_wr_u32(&w, (uint32_t)strlen(t->name) + 1);
		gw_wr_bytes(&w, t->name, strlen(t->name) + 1);
	}
	err = path ? w.err : GW_ENOMEM;
	if (!err)
		err = gw_publish_bytes(j->ws.fs, path, GW_PUBLISH_REPLACE, w.p, w.n, NULL);
	gw_wr_free(&w);
	free(path);
	return err;
}

void gw_divergence_commit(const struct gw_publish_job *j)
{
	struct gw_divergence *d = j->divergence;
	int must_save;

	if (!d)
		return;
	must_save = d->is_first;
	d->is_known |= d->is_first;
	for (struct tensor *t = d->tensors; t < d->tensors + d->count; t++) {
		must_save |= t->next.total != t->published.total || t->next.faulty || t->published.faulty;
		t->published = t->next;
	}
	describe_published(d);
	if (d->served.text[0])
		GW_LOG(weights_non_finite, GW_LOG_VERSION(j->ws.policy, j->run, j->to), "error", d->served.text, NULL);
	if (must_save)
		(void)save(d, j); /* Without it, a restart forgets the warning. */
}

/* Faults count only if the file describes the newest version, since a later one may have repaired them. */
static void parse(struct gw_divergence *d, struct gw_rd *r, const struct gw_digest *newest)
{
	struct gw_digest manifest;

	gw_rd_copy(r, manifest.b, sizeof manifest.b);
	d->is_known = gw_rd_u8(r);
	while (!r->err && gw_rd_left(r)) {
		const uint64_t total = gw_rd_u64(r), faulty = gw_rd_u64(r);
		const uint32_t n = gw_rd_u32(r);
		const char *name = (const char *)gw_rd_bytes(r, n);
		struct tensor *t = name && n && !name[n - 1] ? find_tensor(d, name, 1) : NULL;

		if (t)
			t->published = (struct counts){total, gw_digest_equal(&manifest, newest) ? faulty : 0};
	}
	d->is_known = d->is_known && !r->err && !d->err;
}

static void load(struct gw_divergence *d, struct gw_fs *fs, const char *dir, const struct gw_digest *newest)
{
	char *path = gw_path_join(dir, FILE_NAME);
	struct gw_mapping bytes;
	struct gw_rd r;

	if (path && !gw_fs_map_path(fs, path, 0, &bytes)) {
		gw_rd_init(&r, bytes.p, bytes.n);
		parse(d, &r, newest);
		(void)gw_fs_unmap(fs, &bytes);
	}
	free(path);
}

int gw_divergence_new(struct gw_divergence **out, struct gw_fs *fs, const char *dir, const struct gw_digest *newest)
{
	struct gw_divergence *d = calloc(1, sizeof *d);

	if (!d)
		return GW_ENOMEM;
	(void)pthread_mutex_init(&d->lock, NULL);
	d->is_known = !dir;
	if (dir)
		load(d, fs, dir, newest);
	forget_next(d);
	describe_published(d);
	*out = d;
	return 0;
}

void gw_divergence_free(struct gw_divergence *d)
{
	if (!d)
		return;
	for (size_t i = 0; i < d->count; i++)
		free(d->tensors[i].name);
	free(d->tensors);
	(void)pthread_mutex_destroy(&d->lock);
	free(d);
}
