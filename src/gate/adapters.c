#include "gate/adapters.h"

#include <stdio.h>
#include <string.h>

#include "base/num.h"
#include "gate/adapter_name.h"
#include "weights/json.h"

#define LIST_EVERY_NS 1000000000ull
#define FIRST_RETRY_NS 1000000000ull

enum { PATH_BYTES = 1024, RETRY_DOUBLINGS = 8 };

struct gw_adapter_row *gw_adapter_table_find(struct gw_adapter_table *t, const char *label)
{
	for (uint32_t i = 0; i < t->n; i++)
		if (!strcmp(t->rows[i].is.label, label))
			return &t->rows[i];
	return NULL;
}

/* NULL where the table is full: then a later offer or list finds room. */
static struct gw_adapter_row *row_for(struct gw_adapter_table *t, const char *label)
{
	struct gw_adapter_row *r = gw_adapter_table_find(t, label);

	if (r)
		return r;
	r = gw_adapter_table_find(t, "");
	if (!r && t->n == GW_ADAPTER_ROWS)
		return NULL;
	if (!r)
		r = &t->rows[t->n++];
	*r = (struct gw_adapter_row){.retired = 1};
	(void)snprintf(r->is.label, sizeof r->is.label, "%s", label);
	return r;
}

static int same_name(const struct gw_adapter_row *a, const struct gw_adapter_row *b)
{
	return !strncmp(a->is.label, b->is.label, strcspn(a->is.label, "@") + 1);
}

/* Also where a yet newer one was listed while it loaded: a trainer may always be ahead of the engine. */
static void retire_others(struct gw_adapter_table *t, const struct gw_adapter_row *loaded)
{
	for (struct gw_adapter_row *r = t->rows; r < t->rows + t->n; r++)
		r->retired |= r != loaded && !r->listed && same_name(r, loaded);
}

/* Whether a later version of the same adapter is yet to take its place. One that a rewind has abandoned stands in for none. */
static int stands_in(const struct gw_adapter_table *t, const struct gw_adapter_row *r)
{
	for (const struct gw_adapter_row *next = t->rows; next < t->rows + t->n; next++)
		if (next->listed && same_name(next, r))
			return next->is.version > r->is.version && (!next->loaded || !next->is.ready);
	return 0;
}

static void tidy(struct gw_adapter_table *t)
{
	for (struct gw_adapter_row *r = t->rows; r < t->rows + t->n; r++) {
		if (gw_adapter_is_misread(&r->is.misreading, t->kind)) {
			r->refusal = gw_adapter_refuse_misread(&r->is.misreading, t->kind);
			r->failures = 1;
		}
		r->retired = !r->listed && (r->retired || !stands_in(t, r));
		if (!r->listed && !r->loaded && !r->users)
			*r = (struct gw_adapter_row){.retired = 1};
	}
}

int gw_adapter_table_offer(struct gw_adapter_table *t, const struct gw_adapter *listed, size_t n)
{
	size_t listed_before = 0;
	int has_changed = 0;

	for (uint32_t i = 0; i < t->n; i++) {
		listed_before += t->rows[i].listed;
		t->rows[i].listed = 0;
	}
	for (size_t i = 0; i < n; i++) {
		struct gw_adapter_row *r = row_for(t, listed[i].label);

		if (r) {
			has_changed |= r->retired || r->is.ready != listed[i].ready;
			r->is = listed[i];
			r->listed = 1;
		}
	}
	tidy(t);
	return has_changed || listed_before != n;
}

void gw_adapter_table_engine_is_back(struct gw_adapter_table *t)
{
	t->engine++;
	t->list_ns = 0;
	for (uint32_t i = 0; i < t->n; i++) /* It may have been started with other options. */
		t->rows[i].retry_ns = t->rows[i].failures = 0;
}

/* --- asking --- */

static int fits(const struct gw_adapter_table *t, const struct gw_adapter *a)
{
	return a->ready && !memcmp(a->run, t->run, sizeof t->run) && a->from <= t->base && t->base <= a->to &&
	       !gw_adapter_is_misread(&a->misreading, t->kind);
}

static void write_load(const struct gw_adapter_table *t, const struct gw_adapter *a, struct gw_adapter_ask *ask)
{
	char dir[1800];
	size_t n = 0;

	for (const char *p = t->dir; *p && n + 2 < sizeof dir; p++) {
		if (*p == '"' || *p == '\\')
			dir[n++] = '\\';
		dir[n++] = *p;
	}
	dir[n] = 0;
	(void)snprintf(ask->body, sizeof ask->body, "{\"lora_name\": \"%s\", \"lora_path\": \"%s/%s\"%s}", ask->label,
		       dir, ask->label, a->misreading.has_stacked_experts ? ", \"is_3d_lora_weight\": true" : "");
}

/* The question is a user of its row, so that row and folder stay until the answer. */
static int ask_about(const struct gw_adapter_table *t, struct gw_adapter_row *r, enum gw_adapter_verb verb,
		     struct gw_adapter_ask *ask)
{
	const char *path = verb == GW_ADAPTER_LOAD ? "/v1/load_lora_adapter" : "/v1/unload_lora_adapter";

	*ask = (struct gw_adapter_ask){
		.verb = verb, .method = "POST", .path = t->kind == GW_KIND_SGLANG ? path + strlen("/v1") : path};
	ask->engine = t->engine;
	memcpy(ask->label, r->is.label, sizeof ask->label);
	if (verb == GW_ADAPTER_LOAD)
		write_load(t, &r->is, ask);
	else
		(void)snprintf(ask->body, sizeof ask->body, "{\"lora_name\": \"%s\"}", r->is.label);
	r->loaded = 0;
	r->users++;
	return 1;
}

/* Room is made first; of those to load, one that has failed comes last. */
static int next_change(struct gw_adapter_table *t, uint64_t now_ns, struct gw_adapter_ask *ask)
{
	struct gw_adapter_row *load = NULL;

	for (struct gw_adapter_row *r = t->rows; r < t->rows + t->n; r++) {
		if (r->loaded && !r->users && (r->retired || (r->is.ready && !fits(t, &r->is))))
			return ask_about(t, r, GW_ADAPTER_UNLOAD, ask);
		if (!r->loaded && r->listed && fits(t, &r->is) && now_ns >= r->retry_ns &&
		    (!load || r->retry_ns < load->retry_ns))
			load = r;
	}
	return load && ask_about(t, load, GW_ADAPTER_LOAD, ask);
}

int gw_adapter_table_next(struct gw_adapter_table *t, uint64_t now_ns, const uint8_t run[GW_RUN_BYTES], uint64_t base,
			  struct gw_adapter_ask *ask)
{
	if (base == GW_WANT_ANY)
		return 0;
	memcpy(t->run, run, sizeof t->run);
	t->base = base;
	if (now_ns < t->list_ns)
		return t->answers && next_change(t, now_ns, ask);
	*ask = (struct gw_adapter_ask){.verb = GW_ADAPTER_LIST, .method = "GET", .path = "/v1/models", .engine = t->engine};
	return 1;
}

/* --- what it said --- */

static int key_is(struct gw_json *j, const char *name)
{
	char key[8];

	return gw_json_key(j, key, sizeof key) == strlen(name) && !memcmp(key, name, strlen(name));
}

/* Only what lies in our folder is ours: adapters that somebody else loaded are left alone. */
static void read_root(struct gw_adapter_table *t, struct gw_json *j, uint8_t *loaded)
{
	static const char plain[] = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789._-@";
	char root[PATH_BYTES] = "";
	size_t n = gw_json_string(j, root, sizeof root - 1), dir = strlen(t->dir) + 1;
	struct gw_adapter_row *r;

	if (n <= dir || n - dir >= GW_ADAPTER_LABEL_BYTES || strncmp(root, t->dir, dir - 1) || root[dir - 1] != '/' ||
	    strspn(root + dir, plain) != n - dir)
		return;
	r = row_for(t, root + dir);
	if (r)
		loaded[r - t->rows] = 1;
}

static void read_id(struct gw_adapter_table *t, struct gw_json *j, size_t *lookalikes)
{
	char id[GW_ADAPTER_LABEL_BYTES] = "";
	const size_t n = gw_json_string(j, id, sizeof id - 1);
	struct gw_adapter_name is;

	if (n < sizeof id && gw_adapter_name_parse(&is, id, n) && is.has_version && !is.has_id &&
	    *lookalikes < GW_ADAPTER_LOOKALIKES)
		memcpy(t->lookalikes[(*lookalikes)++], id, sizeof id);
}

static void read_cards(struct gw_adapter_table *t, struct gw_json *j, uint8_t *loaded)
{
	size_t lookalikes = 0;

	memset(t->lookalikes, 0, sizeof t->lookalikes);
	for (gw_json_open(j, '['); gw_json_more(j, ']');) {
		for (gw_json_open(j, '{'); gw_json_more(j, '}');) {
			char key[8] = "";
			const int is_text = gw_json_key(j, key, sizeof key - 1) < sizeof key && gw_json_peek(j) == '"';

			if (is_text && !strcmp(key, "root"))
				read_root(t, j, loaded);
			else if (is_text && !strcmp(key, "id"))
				read_id(t, j, &lookalikes);
			else
				gw_json_skip(j);
		}
	}
}

static int read_models(struct gw_adapter_table *t, struct gw_bytes body)
{
	uint8_t loaded[GW_ADAPTER_ROWS] = {0};
	struct gw_json j;

	gw_json_init(&j, body.p, body.n);
	for (gw_json_open(&j, '{'); gw_json_more(&j, '}');)
		if (key_is(&j, "data"))
			read_cards(t, &j, loaded);
		else
			gw_json_skip(&j);
	for (uint32_t i = 0; !j.err && i < t->n; i++)
		t->rows[i].loaded = loaded[i];
	return j.err;
}

/* Returns 0 if the refusal is the same as the last one. One that may pass is tried again less and less often. */
static int note_refusal(const struct gw_adapter_table *t, struct gw_adapter_row *r, uint64_t now_ns, unsigned status,
			struct gw_bytes body)
{
	const struct gw_adapter_refusal last = r->refusal;

	gw_adapter_refusal_read(&r->refusal, t->kind, status, body);
	r->retry_ns = r->refusal.is_final ? UINT64_MAX : now_ns + (FIRST_RETRY_NS << gw_min_u64(r->failures, RETRY_DOUBLINGS));
	return !r->failures++ || strcmp(last.reason, r->refusal.reason) != 0;
}

int gw_adapter_table_reply(struct gw_adapter_table *t, uint64_t now_ns, const struct gw_adapter_ask *ask,
			   unsigned status, struct gw_bytes body)
{
	struct gw_adapter_row *r = ask->verb == GW_ADAPTER_LIST ? NULL : gw_adapter_table_find(t, ask->label);
	int is_news = 1;

	if (r) {
		r->users--;
		r->loaded = ask->verb == GW_ADAPTER_LOAD && status == 200; /* the next list has the last word */
		if (status == 200)
			r->retry_ns = r->failures = 0;
		else if (ask->verb == GW_ADAPTER_LOAD && ask->engine == t->engine)
			is_news = note_refusal(t, r, now_ns, status, body);
		if (r->loaded)
			retire_others(t, r);
	} else {
		t->answers = status == 200 && !read_models(t, body);
		t->listed_engine = t->answers ? ask->engine : t->listed_engine;
		t->list_ns = ask->engine == t->engine ? now_ns + LIST_EVERY_NS : 0;
	}
	tidy(t);
	return is_news;
}
