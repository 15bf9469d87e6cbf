#include "daemon/publish/sources.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/log.h"
#include "base/num.h"
#include "daemon/common/checkpoint_stamp.h"
#include "export/delta.h"
#include "export/startup.h"
#include "patch/disk/match.h"

enum { SLOT_NAME_BYTES = GW_POLICY_NAME_MAX + 16 };

_Static_assert(sizeof(struct gw_sources) + 64 <= GW_STORE_SLOT_MAX, "a full table fits into a slot");

static const char magic[8] = "GWSRCS1";

/* --- the table --- */

static const char *slot_name(char out[SLOT_NAME_BYTES], const char *policy)
{
	(void)snprintf(out, SLOT_NAME_BYTES, "sources-%s", policy);
	return out;
}

static void write_source(struct gw_wr *w, const struct gw_source *s)
{
	gw_wr_u64(w, s->key);
	gw_wr_u64(w, s->stamp);
	gw_wr_u64(w, s->fingerprint[0]);
	gw_wr_u64(w, s->fingerprint[1]);
	gw_wr_u64(w, s->predecessor);
}

static void read_source(struct gw_rd *r, struct gw_source *s)
{
	s->key = gw_rd_u64(r);
	s->stamp = gw_rd_u64(r);
	s->fingerprint[0] = gw_rd_u64(r);
	s->fingerprint[1] = gw_rd_u64(r);
	s->predecessor = gw_rd_u64(r);
}

static int read_table(struct gw_sources *s, const uint8_t *p, size_t n)
{
	char found[sizeof magic];
	struct gw_rd r;

	gw_rd_init(&r, p, n);
	gw_rd_copy(&r, found, sizeof found);
	gw_rd_copy(&r, s->run_name, GW_RUN_NAME_MAX);
	s->has_origin = gw_rd_u8(&r);
	s->origin_version = gw_rd_u64(&r);
	read_source(&r, &s->origin);
	while (!r.err && gw_rd_left(&r) && s->count < GW_SOURCES_STEPS_MAX)
		read_source(&r, &s->steps[s->count++]);
	return memcmp(found, magic, sizeof magic) != 0 ? GW_EMALFORMED : gw_rd_end(&r);
}

void gw_sources_load(struct gw_sources *s, struct gw_store *store, const char *policy, const char *run_name)
{
	char slot[SLOT_NAME_BYTES];
	uint8_t *bytes = NULL;
	size_t n;

	memset(s, 0, sizeof *s);
	if (gw_store_get(store, slot_name(slot, policy), &bytes, &n, NULL) || read_table(s, bytes, n) ||
	    strcmp(s->run_name, run_name) != 0) {
		memset(s, 0, sizeof *s);
		(void)snprintf(s->run_name, sizeof s->run_name, "%s", run_name);
	}
	free(bytes);
}

void gw_sources_save(const struct gw_sources *s, struct gw_store *store, const char *policy)
{
	char slot[SLOT_NAME_BYTES];
	struct gw_diag why = {""};
	struct gw_wr w;
	int err;

	gw_wr_init(&w, GW_STORE_SLOT_MAX);
	gw_wr_bytes(&w, magic, sizeof magic);
	gw_wr_bytes(&w, s->run_name, GW_RUN_NAME_MAX);
	gw_wr_u8(&w, (uint8_t)s->has_origin);
	gw_wr_u64(&w, s->origin_version);
	write_source(&w, &s->origin);
	for (uint32_t i = 0; i < s->count; i++)
		write_source(&w, &s->steps[i]);
	err = w.err ? w.err : gw_store_put(store, slot_name(slot, policy), w.p, w.n, &why);
	gw_wr_free(&w);
	if (err)
		GW_LOG(sources_not_saved, "policy", policy, "error", why.text[0] ? why.text : gw_err_text(err), NULL);
}

uint64_t gw_source_key(const char *step, const char *adapter, uint64_t version)
{
	char text[512];
	struct gw_digest hash;

	(void)snprintf(text, sizeof text, "%.255s/%.64s/%llu", step, adapter, (unsigned long long)version);
	gw_digest_of(text, strlen(text), &hash);
	return gw_le64(hash.b);
}

const struct gw_source *gw_sources_find(const struct gw_sources *s, uint64_t key)
{
	for (uint32_t i = 0; i < s->count; i++)
		if (s->steps[i].key == key)
			return &s->steps[i];
	return NULL;
}

void gw_sources_add(struct gw_sources *s, const struct gw_source *step, struct gw_store *store, const char *policy)
{
	const struct gw_source *known = gw_sources_find(s, step->key);

	if (known || s->count == GW_SOURCES_STEPS_MAX) {
		const size_t i = known ? (size_t)(known - s->steps) : 0;

		s->count--;
		memmove(&s->steps[i], &s->steps[i + 1], (s->count - i) * sizeof *step);
	}
	s->steps[s->count++] = *step;
	gw_sources_save(s, store, policy);
}

/* --- directories --- */

int gw_source_fingerprint(const struct gw_workspace *ws, const char *path, uint64_t out[2], struct gw_diag *why)
{
	struct gw_checkpoint *c = NULL;
	struct gw_delta delta;
	struct gw_match match;
	int err = gw_delta_read(&delta, ws->fs, path, why);

	out[0] = out[1] = 0;
	if (err || (delta.encoding && !delta.tensors)) /* A delta that changes nothing has no shard. */
		return err;
	err = gw_checkpoint_open_model(&c, ws->fs, path, why);
	if (!err)
		err = gw_match_init(&match, c, ws->pool, NULL, why);
	if (!err) {
		memcpy(out, match.model, sizeof match.model);
		gw_match_free(&match);
		err = gw_checkpoint_check_unwritten(c, why);
	}
	gw_checkpoint_close(c);
	return err;
}

int gw_source_files(struct gw_fs *fs, const char *path, uint64_t *out, struct gw_diag *why)
{
	uint8_t digest[GW_STARTUP_DIGEST_BYTES];
	struct gw_startup files = {0};
	struct gw_checkpoint *c;
	int err = gw_checkpoint_open_model(&c, fs, path, why);

	*out = 0;
	if (err)
		return err;
	err = gw_startup_of(&files, c);
	if (!err) {
		gw_startup_digest(&files, digest);
		*out = gw_le64(digest);
	}
	gw_startup_free(&files);
	gw_checkpoint_close(c);
	return err;
}

void gw_source_describe(const struct gw_publish_job *j, const char *path, struct gw_source *out)
{
	struct gw_manifest m;

	if (!gw_stored_manifest(j->ws.store, &j->predecessor, &m))
		out->predecessor = m.after.lane[0];
	if (j->is_verbatim &&
	    !gw_stored_manifest(j->ws.store, j->result.already ? &j->chain.last : &j->result.manifest, &m))
		memcpy(out->fingerprint, m.after.lane, sizeof out->fingerprint);
	else if (gw_source_fingerprint(&j->ws, path, out->fingerprint, NULL) ||
		 gw_checkpoint_stamp(j->ws.fs, path) != out->stamp)
		memset(out->fingerprint, 0xff, sizeof out->fingerprint); /* What is there now was not published. */
}
