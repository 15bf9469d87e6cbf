#include "daemon/publish/rollback.h"

#include <assert.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/hex.h"
#include "base/publish.h"
#include "board/archive.h"
#include "daemon/publish/publish_inside.h"
#include "trust/rollback_run.h"

enum { PREFIX_BYTES = 80 };

/* --- the file's name --- */

/* The name begins with the version that the patch starts from, so the file counts only while that is the newest. */
static const char *name_prefix(char out[PREFIX_BYTES], const uint8_t run[GW_RUN_BYTES], uint64_t version)
{
	char digits[2 * GW_RUN_BYTES + 1];

	(void)snprintf(out, PREFIX_BYTES, GW_ABANDONED_PREFIX "%s-%" PRIu64 "-", gw_hex(digits, run, GW_RUN_BYTES),
		       version);
	return out;
}

static void set_path(struct gw_abandoned_version *a, const char *dir, const uint8_t run[GW_RUN_BYTES], uint64_t from)
{
	char prefix[PREFIX_BYTES], id[2 * sizeof a->manifest.b + 1];

	(void)snprintf(a->path, sizeof a->path, "%s/%s%" PRIu64 "-%s", dir, name_prefix(prefix, run, from), a->number,
		       gw_hex(id, a->manifest.b, sizeof a->manifest.b));
}

static int read_name(void *publisher, const char *name)
{
	struct gw_publisher *p = publisher;
	struct gw_abandoned_version found = {0};
	char prefix[PREFIX_BYTES], *end;
	const size_t n = strlen(name_prefix(prefix, p->rec.run, p->rec.newest));

	if (strncmp(name, prefix, n) != 0)
		return 0;
	found.number = strtoull(name + n, &end, 10);
	if (found.number <= p->rec.newest || *end != '-' ||
	    gw_unhex(found.manifest.b, sizeof found.manifest.b, end + 1))
		return 0;
	set_path(&found, p->dir, p->rec.run, p->rec.newest);
	p->abandoned = found;
	return 0;
}

int gw_abandoned_version_load(struct gw_publisher *p)
{
	return gw_fs_list(p->cfg.fs, p->dir, read_name, p);
}

/* --- planning --- */

struct gw_chain gw_publisher_chain_before(const struct gw_publisher *p, uint64_t number)
{
	struct gw_chain c = gw_publisher_chain(p);

	if (gw_follows_abandoned(number, p->rec.newest, p->abandoned.number)) {
		assert(p->abandoned.number > c.version);
		c.file = (struct gw_chain_file){p->abandoned.path, c.last, c.version};
		c.last = p->abandoned.manifest;
		c.version = p->abandoned.number;
	}
	return c;
}

/* A version that an earlier rollback has abandoned is no ancestor of the newest, but is still one of the trainer's. A
 * trainer that went back may have used its number twice, so only the last publication with that number counts. If the
 * manifests no longer reach that one, nothing shows which weights are meant. */
static const struct gw_archive_version *find_abandoned(const struct gw_archive *stored, const struct gw_board *board,
						       const struct gw_publish_record *record, uint64_t number)
{
	const struct gw_manifest *m = gw_board_manifest(board, &record->manifest, NULL);

	while (m && m->to != number)
		m = gw_board_manifest(board, &m->previous, NULL);
	return m && gw_run_is_rollback_of(record->run, m->run) ? gw_archive_find(stored, m->run, number) : NULL;
}

static int find_in_first(struct gw_rollback *r, const struct gw_publisher *p, struct gw_publish_job *j)
{
	const struct gw_board *board = p->cfg.board(p->cfg.mesh_ctx);
	const struct gw_archive_version *v;
	struct gw_archive stored;
	int err = gw_archive_make(&stored, board, p->policy, GW_ARCHIVE_READ);

	gw_ancestry_mark_lineage(p, &stored);
	v = gw_archive_find(&stored, NULL, j->to);
	if (!v)
		v = find_abandoned(&stored, board, &p->rec, j->to);
	if (v) {
		memcpy(j->result.restored_run, v->manifest->run, sizeof j->result.restored_run);
		err = gw_chain_of_stored(&r->target, v);
	} else if (!err) {
		err = gw_diag_set(&j->result.why, GW_ENOENT,
				  "version %" PRIu64 " of the current run of policy %s is not stored on this host; "
				  "`godwit export --list` shows the versions that are",
				  j->to, p->policy);
	}
	gw_archive_free(&stored);
	return err;
}

/* The precision may have missed that version, and have another run's of the same number. */
static int find_in_further(struct gw_rollback *r, const struct gw_publisher *p, const uint8_t *restored_run,
			   uint64_t number)
{
	const struct gw_archive_version *v;
	struct gw_archive stored;
	uint8_t run[GW_RUN_BYTES];
	int err = gw_archive_make(&stored, p->cfg.board(p->cfg.mesh_ctx), p->policy, GW_ARCHIVE_READ);

	memcpy(run, restored_run, sizeof run);
	gw_precision_mark_run(run, p->policy, strlen(p->policy));
	v = gw_archive_find(&stored, run, number);
	if (!err)
		err = v ? gw_chain_of_stored(&r->target, v) : GW_ENOENT;
	gw_archive_free(&stored);
	return err;
}

int gw_rollback_plan(struct gw_rollback *r, const struct gw_publisher *p, const struct gw_publish_request *request,
		     struct gw_publish_job *j)
{
	assert(j->rewinds && request->is_rollback);
	j->rollback = r;
	r->trainers = gw_publisher_chain_before(p, GW_NO_VERSION);
	if (r->trainers.version > j->to) {
		r->abandoned.number = r->trainers.version;
		r->abandoned.manifest = r->trainers.last;
		set_path(&r->abandoned, p->dir, j->run, j->to);
	}
	if (!p->first)
		return find_in_first(r, p, j);
	/* The bits that were served are preferred, because the quantiser may have kept scales. */
	if (!find_in_further(r, p, request->restored_run, j->to))
		j->masters = NULL;
	return 0;
}

/* --- the file --- */

int gw_rollback_save_abandoned(struct gw_publish_job *j, const char *path)
{
	const struct gw_rollback *r = j->rollback;
	const struct gw_diff_options opt = {.replace = 1,
					    .watch = gw_meter_begin(j->ws.meter, GW_ACTIVITY_ENCODING, 0)};
	const struct gw_stored_version restored =
		j->masters ? (struct gw_stored_version){&j->chain, path} : (struct gw_stored_version){&r->target, NULL};

	if (!r->abandoned.number)
		return 0;
	return gw_chain_compare(restored, (struct gw_stored_version){&r->trainers, NULL}, &j->ws, &opt,
				r->abandoned.path, NULL, &j->result.why);
}

/* If this fails, the next start removes the file once another version is the newest. */
void gw_abandoned_version_remove(const struct gw_abandoned_version *a, const struct gw_workspace *ws)
{
	if (a->number && !gw_fs_unlink(ws->fs, a->path))
		(void)gw_publish_sync_dir(ws->fs, ws->dir, NULL);
}
