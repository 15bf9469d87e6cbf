#include "daemon/state/members.h"

#include <stdlib.h>
#include <string.h>

#include "daemon/common/bounded.h"
#include "daemon/common/env.h"
#include "daemon/state/identity.h"

enum { LONG_FILE = 128, DIGESTS_BYTES = (GW_MEMBERS_KEPT + GW_IDENTITY_STATES) * sizeof(struct gw_digest) };

static const struct gw_roster *roster(const struct gw_members *m)
{
	return gw_mesh_roster(gw_node_mesh(m->env->node));
}

static int add_digest(void *w, const void *record, size_t n)
{
	struct gw_digest one;

	gw_digest_of(record, n, &one);
	gw_wr_bytes(w, one.b, sizeof one.b);
	return 0;
}

static void digest_of(const struct gw_bytes *v, size_t n, struct gw_wr *w, struct gw_digest *out)
{
	for (size_t i = 0; i < n; i++)
		(void)add_digest(w, v[i].p, v[i].n);
	gw_digest_of(w->p, w->n, out);
}

int gw_members_are_verified(struct gw_members *m)
{
	struct gw_digest all;
	struct gw_wr w;
	uint8_t *kept;
	size_t n;
	int same;

	if (gw_store_get(m->env->store, "members", &kept, &n, NULL))
		return 0;
	gw_wr_init(&w, DIGESTS_BYTES);
	same = !gw_identity_members(m->env->fs, m->env->cfg, add_digest, &w, NULL) && !w.err;
	gw_digest_of(w.p, w.n, &all);
	same = same && n == sizeof all.b && !memcmp(kept, all.b, n);
	gw_wr_free(&w);
	free(kept);
	return same;
}

static int keep_these(struct gw_members *m, const struct gw_bytes *v, size_t n, struct gw_diag *why)
{
	struct gw_digest all;
	struct gw_wr w;
	int err;

	gw_wr_init(&w, DIGESTS_BYTES);
	digest_of(v, n, &w, &all);
	err = w.err;
	gw_wr_free(&w);
	if (!err && gw_digest_equal(&all, &m->file))
		return 0;
	if (!err)
		err = gw_identity_save_members(m->env->fs, m->env->cfg, v, n, why);
	m->file = err ? (struct gw_digest){0} : all; /* A write that has failed may still reach the disk. */
	if (!err && n > LONG_FILE) /* where this fails, the next start takes longer */
		(void)gw_bounded_put(m->env->store, "members", all.b, sizeof all.b, NULL);
	return err;
}

/* The records as the file has them: an empty one between two kinds. */
static size_t with_marks(struct gw_member_record *const *v, struct gw_mesh_kinds k, struct gw_bytes *out)
{
	const size_t of[GW_IDENTITY_STATES] = {k.in, k.dead, k.left};
	size_t n = 0, at = 0;

	for (int i = 0; i < GW_IDENTITY_STATES; i++) {
		if (i)
			out[n++] = (struct gw_bytes){NULL, 0};
		for (size_t j = 0; j < of[i]; j++)
			out[n++] = v[at++]->raw;
	}
	return n;
}

int gw_members_keep(struct gw_members *m, struct gw_diag *why)
{
	struct gw_member_record **v = calloc(GW_MEMBERS_KEPT, sizeof *v);
	struct gw_bytes *raw = calloc(GW_MEMBERS_KEPT + GW_IDENTITY_STATES, sizeof *raw);
	uint64_t table = roster(m)->digest;
	int err = v && raw ? 0 : GW_ENOMEM;

	if (!err) {
		struct gw_mesh_kinds k = gw_mesh_known(gw_node_mesh(m->env->node), v, GW_MEMBERS_KEPT);

		m->n = k.in + k.dead + k.left;
		if (m->n)
			err = keep_these(m, raw, with_marks(v, k, raw), why);
	}
	m->kept_ns = gw_loop_now_ns(m->env->loop) + (err ? GW_MESH_SECOND : 0);
	if (!err)
		m->table = table;
	free(v);
	free(raw);
	return err;
}

void gw_members_flush(struct gw_members *m)
{
	if (roster(m)->digest != m->table)
		(void)gw_members_keep(m, NULL);
}

static void fire(void *ctx)
{
	struct gw_members *m = ctx;

	(void)gw_members_keep(m, NULL);
	gw_members_look(m);
}

void gw_members_begin(struct gw_members *m)
{
	m->timer.fire = fire;
	m->timer.ctx = m;
}

void gw_members_look(struct gw_members *m)
{
	/* Without memory for the timer the next step sets it. */
	if (m->timer.fire && !m->timer.node && roster(m)->digest != m->table)
		(void)gw_timer_set(m->env->loop, &m->timer, m->kept_ns ? gw_mesh_keep_at(m->kept_ns, m->n) : 0);
}

void gw_members_end(struct gw_members *m)
{
	if (!m->timer.fire)
		return;
	gw_timer_stop(m->env->loop, &m->timer);
	m->timer.fire = NULL;
	(void)gw_members_keep(m, NULL);
}
