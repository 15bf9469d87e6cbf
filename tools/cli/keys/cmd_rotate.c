/*
 * The next root record: other keys, a new epoch, new times. It needs k of the present root keys and k of its own, which need not
 * lie in one place: until all have signed it is DIR/root.vN.part, and each holder adds to that.
 */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/hex.h"
#include "base/publish.h"
#include "io/os/clock.h"
#include "tools/cli/keys/records.h"

#define DAY_NS (24ull * 3600 * 1000000000)
#define SKEW_NS (300 * 1000000000ull) /* clocks of other hosts may be so much behind this one's */

static const struct opt opts[] = {
	{"release", "POLICY=FILE,...", "set a policy's new release key; the previous key can no longer sign"},
	{"admission", "FILE,...", "add an admission key"},
	{"replace", "ID=FILE,...", "replace the root key that has this ID with the key in FILE"},
	{"drop", "ID,...", "remove these admission or release keys, and invalidate everything they ever signed"},
	{"threshold", "K", "number of root keys that must sign from now on"},
	{"root-ttl", "TIME", "lifetime of the new root record (default: 365d)"},
	{"release-ttl", "TIME", "new lifetime of the release keys (default: 90d)"},
	{"admission-ttl", "TIME", "new lifetime of the admission keys (default: 365d)"},
	{"key", "FILE,...", "secret root keys to sign with (default: the root keys in DIR)"},
	{"json", NULL, "print the result as JSON"},
	{NULL, NULL, NULL},
};

struct rotation {
	struct args *a;
	struct gw_root old, next;
	uint64_t now;
	struct gw_wr record; /* with the signatures so far */
	unsigned signed_here;
};

/* Calls `each` for the items of a list option, cut at commas and, where it is `paired`, at the first '='. */
static int each_item(struct rotation *r, const char *option, int paired,
		     int (*each)(struct rotation *r, const char *left, const char *right))
{
	const char *list = arg_value(r->a, option);
	char *copy = list ? strdup(list) : NULL, *save = NULL;
	int err = list && !copy ? GW_ENOMEM : 0;

	for (char *item = copy ? strtok_r(copy, ",", &save) : NULL; !err && item; item = strtok_r(NULL, ",", &save)) {
		char *eq = paired ? strchr(item, '=') : NULL;

		if (paired && !eq)
			err = gw_diag_set(&r->a->why, GW_EINVAL, "--%s %s: an '=' is missing", option, item);
		if (eq)
			*eq = 0;
		if (!err)
			err = each(r, item, eq ? eq + 1 : NULL);
	}
	free(copy);
	return err;
}

/* --- what changes --- */

static int read_public(struct rotation *r, const char *path, enum gw_key_kind kind, uint8_t pk[32])
{
	struct gw_key k;
	uint8_t *text;
	size_t n;
	int err = record_read(r->a, path, GW_KEY_FILE_MAX, &text, &n);

	if (err)
		return err;
	err = gw_key_parse(&k, (char *)text, n, &r->a->why);
	if (!err && k.kind != kind)
		err = gw_diag_set(&r->a->why, GW_EINVAL,
				  "%s: expected a %s key, but this is a %s key", path, gw_key_kind_name(kind),
				  gw_key_kind_name(k.kind));
	if (!err)
		memcpy(pk, k.pk, 32);
	gw_key_wipe(&k);
	gw_wipe(text, n);
	free(text);
	return err;
}

static int has_id(const uint8_t pk[32], const char *id)
{
	char own[GW_KEY_ID_CHARS];

	return !strcmp(gw_key_id(own, pk), id);
}

static int change_release(struct rotation *r, const char *policy, const char *path)
{
	struct gw_root_release *v = r->next.releases, *entry = NULL;
	uint8_t pk[32];
	int err = read_public(r, path, GW_KEY_RELEASE, pk);

	if (err)
		return err;
	for (uint32_t i = 0; i < r->next.release_count; i++) {
		if (strcmp(v[i].policy, policy))
			continue;
		if (!memcmp(v[i].pk, pk, 32))
			entry = &v[i];
		else if (v[i].until_ns > r->now) /* what it signed until now stays good */
			v[i].until_ns = r->now;
	}
	if (entry)
		return 0;
	if (r->next.release_count == GW_ROOT_RELEASES_MAX)
		return gw_diag_set(&r->a->why, GW_ELIMIT,
				   "the root record already has the maximum of %d release keys; remove old ones with "
				   "--drop", GW_ROOT_RELEASES_MAX);
	entry = &v[r->next.release_count++];
	memset(entry, 0, sizeof *entry);
	(void)snprintf(entry->policy, sizeof entry->policy, "%s", policy);
	memcpy(entry->pk, pk, 32);
	entry->from_ns = r->now - SKEW_NS;
	entry->until_ns = r->now + 1; /* renew() says how long */
	return 0;
}

/* One key signs all precisions of a model. */
static int change_releases(struct rotation *r, const char *policy, const char *path)
{
	struct declared_precisions all;
	int err = change_release(r, policy, path);

	record_precisions(&all, &r->old);
	for (unsigned i = 1; !err && i < all.n && !strcmp(policy, all.policy[0]); i++)
		err = change_release(r, all.policy[i], path);
	return err;
}

static int add_admission(struct rotation *r, const char *path, const char *unused)
{
	struct gw_root_admission *entry = &r->next.admissions[r->next.admission_count];

	(void)unused;
	if (r->next.admission_count == GW_ROOT_ADMISSIONS_MAX)
		return gw_diag_set(&r->a->why, GW_ELIMIT,
				   "the root record already has the maximum of %d admission keys; remove old ones "
				   "with --drop", GW_ROOT_ADMISSIONS_MAX);
	r->next.admission_count++;
	entry->from_ns = r->now - SKEW_NS;
	entry->until_ns = r->now + 1;
	return read_public(r, path, GW_KEY_ADMISSION, entry->pk);
}

static int replace_root(struct rotation *r, const char *id, const char *path)
{
	for (uint32_t i = 0; i < r->next.key_count; i++)
		if (has_id(r->next.keys[i], id))
			return read_public(r, path, GW_KEY_ROOT, r->next.keys[i]);
	return gw_diag_set(&r->a->why, GW_ENOENT, "--replace %s: no root key has that ID", id);
}

static int drop(struct rotation *r, const char *id, const char *unused)
{
	struct gw_root *n = &r->next;
	uint32_t releases = 0, admissions = 0, all = n->release_count + n->admission_count;

	(void)unused;
	for (uint32_t i = 0; i < n->release_count; i++)
		if (!has_id(n->releases[i].pk, id))
			n->releases[releases++] = n->releases[i];
	for (uint32_t i = 0; i < n->admission_count; i++)
		if (!has_id(n->admissions[i].pk, id))
			n->admissions[admissions++] = n->admissions[i];
	n->release_count = releases;
	n->admission_count = admissions;
	return releases + admissions < all ? 0 : gw_diag_set(&r->a->why, GW_ENOENT,
		"--drop %s: no admission or release key has that ID", id);
}

/* Whatever counts now goes on counting. */
static int renew(struct rotation *r)
{
	uint64_t root = 365 * DAY_NS, release = 90 * DAY_NS, admission = 365 * DAY_NS, threshold = r->next.threshold;
	int err = arg_duration(r->a, "root-ttl", &root);

	if (!err)
		err = arg_duration(r->a, "release-ttl", &release);
	if (!err)
		err = arg_duration(r->a, "admission-ttl", &admission);
	if (!err)
		err = arg_u64(r->a, "threshold", 1, r->next.key_count, &threshold);
	r->next.threshold = (uint32_t)threshold;
	r->next.created_ns = r->now;
	r->next.expires_ns = r->now + root;
	for (uint32_t i = 0; i < r->next.release_count; i++)
		if (r->next.releases[i].until_ns > r->now)
			r->next.releases[i].until_ns = r->now + release;
	for (uint32_t i = 0; i < r->next.admission_count; i++)
		if (r->next.admissions[i].until_ns > r->now)
			r->next.admissions[i].until_ns = r->now + admission;
	return err;
}

static int make_next(struct rotation *r)
{
	int err;

	r->next = r->old;
	r->next.version++;
	r->next.epoch++;
	err = each_item(r, "drop", 0, drop);
	if (!err)
		err = each_item(r, "replace", 1, replace_root);
	if (!err)
		err = each_item(r, "release", 1, change_releases);
	if (!err)
		err = each_item(r, "admission", 0, add_admission);
	if (!err)
		err = renew(r);
	return err ? err : gw_root_write(&r->next, &r->record, &r->a->why);
}

/* --- signing --- */

static int sign_with(struct rotation *r, const char *path, const char *unused)
{
	struct gw_key k;
	struct gw_wr w;
	int err = record_secret_key(r->a, path, GW_KEY_ROOT, &k);

	(void)unused;
	if (err)
		return err;
	gw_wr_init(&w, GW_ROOT_MAX);
	err = gw_root_sign(r->record.p, r->record.n, k.sk, &w, &r->a->why);
	gw_key_wipe(&k);
	if (err) {
		gw_wr_free(&w);
		return err;
	}
	gw_wr_free(&r->record);
	r->record = w;
	r->signed_here++;
	return 0;
}

/* With --key, or with what lies in the folder, as mesh init names it. */
static int sign(struct rotation *r, const char *dir)
{
	char path[4096];
	struct gw_stat st;
	int err = each_item(r, "key", 0, sign_with);

	for (unsigned i = 1; !err && dir && !arg_value(r->a, "key") && i <= GW_ROOT_KEYS_MAX; i++) {
		(void)snprintf(path, sizeof path, "%s/root-%u.key", dir, i);
		if (!gw_fs_stat(r->a->fs, path, &st))
			err = sign_with(r, path, NULL);
	}
	return err;
}

int record_sign_root(struct args *a, const char *dir, const struct gw_root *old, struct gw_root *next, const char *path)
{
	static const struct cmd without_keys = {.opts = opts};
	struct args own = {.cmd = &without_keys, .fs = a->fs};
	struct rotation r = {.a = &own};
	int err;

	gw_wr_init(&r.record, GW_ROOT_MAX);
	err = gw_root_write(next, &r.record, &own.why);
	if (!err)
		err = sign(&r, dir);
	if (!err && gw_root_next(old, r.record.p, r.record.n, next, NULL))
		err = gw_diag_set(&own.why, GW_EUNTRUSTED, "%u root keys must sign; put them into %s for this command",
				  old->threshold, dir);
	if (!err)
		err = gw_publish_bytes(a->fs, path, 0, r.record.p, r.record.n, &own.why);
	gw_wr_free(&r.record);
	a->why = own.why;
	return err;
}

static int read_part(struct rotation *r, const char *path)
{
	uint8_t *p;
	size_t n;
	int err = record_read(r->a, path, GW_ROOT_MAX, &p, &n);

	if (err)
		return err;
	gw_wr_bytes(&r->record, p, n);
	free(p);
	return r->record.err;
}

/* --- the verb --- */

static int changes_asked(const struct args *a)
{
	static const char *const names[] = {"release", "admission", "replace", "drop", "threshold", "root-ttl", "release-ttl",
					    "admission-ttl"};

	for (size_t i = 0; i < sizeof names / sizeof names[0]; i++)
		if (arg_value(a, names[i]))
			return 1;
	return 0;
}

static int told(struct rotation *r, const char *path, const char *missing)
{
	if (missing)
		r->a->exit_code = 8;
	if (arg_flag(r->a, "json"))
		return print_json(json_pack("{s:s, s:b, s:i}", "file", path, "complete", !missing, "signed", (int)r->signed_here),
				  &r->a->why);
	if (missing)
		(void)printf("%s is not complete: %s\nask the other root key holders to run: godwit mesh rotate %s "
			     "--key FILE\n", path, missing, path);
	else
		(void)printf("%s is signed; to send it to all hosts, run this on a member: godwit mesh spread %s\n",
			     path, path);
	return 0;
}

/* A part by itself, where a holder has only that and a key. */
static int rotate_file(struct rotation *r, const char *path)
{
	int err = read_part(r, path);

	if (!err)
		err = sign(r, NULL);
	if (!err && !r->signed_here)
		err = gw_diag_set(&r->a->why, GW_EINVAL, "give --key FILE, a secret root key");
	if (!err)
		err = gw_publish_bytes(r->a->fs, path, GW_PUBLISH_REPLACE, r->record.p, r->record.n, &r->a->why);
	if (!err)
		(void)printf("signed %s; copy it back to the key directory and run godwit mesh rotate DIR to "
			     "complete it\n", path);
	return err;
}

static int rotate_dir(struct rotation *r, const char *dir)
{
	char path[4096], part[4096 + 8];
	struct gw_diag missing = {""};
	struct gw_stat st;
	int err = record_newest_root(r->a, dir, &r->old), going_on;

	if (err)
		return err;
	(void)snprintf(path, sizeof path, "%s/root.v%llu", dir, (unsigned long long)r->old.version + 1);
	(void)snprintf(part, sizeof part, "%s.part", path);
	going_on = !gw_fs_stat(r->a->fs, part, &st);
	if (going_on && changes_asked(r->a))
		return gw_diag_set(&r->a->why, GW_EEXIST,
				   "%s is still waiting for signatures; complete it, or remove it to start again",
				   part);
	err = going_on ? read_part(r, part) : make_next(r);
	if (!err)
		err = sign(r, dir);
	if (err)
		return err;
	if (gw_root_next(&r->old, r->record.p, r->record.n, &r->next, &missing)) {
		err = gw_publish_bytes(r->a->fs, part, GW_PUBLISH_REPLACE, r->record.p, r->record.n, &r->a->why);
		return err ? err : told(r, part, missing.text);
	}
	err = gw_publish_bytes(r->a->fs, path, 0, r->record.p, r->record.n, &r->a->why);
	if (!err && going_on)
		err = gw_fs_unlink(r->a->fs, part);
	return err ? err : told(r, path, NULL);
}

static int run(struct args *a)
{
	struct rotation *r = calloc(1, sizeof *r);
	struct gw_stat st;
	int err = r ? secrets_init() : GW_ENOMEM;

	if (err)
		return err;
	r->a = a;
	r->now = gw_clock_wall_ns();
	gw_wr_init(&r->record, GW_ROOT_MAX);
	err = gw_fs_stat(a->fs, a->pos[0], &st);
	if (err)
		err = gw_diag_set(&a->why, err, "%s: %s", a->pos[0], gw_err_text(err));
	else
		err = st.type == GW_FILE_REGULAR ? rotate_file(r, a->pos[0]) : rotate_dir(r, a->pos[0]);
	gw_wr_free(&r->record);
	free(r);
	return err;
}

const struct cmd cmd_mesh_rotate = {"mesh rotate", "DIR|FILE.part",
				    "create the next root record, to replace keys or extend their lifetimes",
				    1, 1, opts,
				    run};
