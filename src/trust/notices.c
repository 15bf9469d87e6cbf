#include "trust/notices.h"

#include <stdlib.h>
#include <string.h>

#include "base/array.h"
#include "base/map.h"

struct root {
	struct gw_root root;
	size_t n;
	uint8_t bytes[];
};

struct revocation {
	struct gw_revocation v;
	uint64_t id;
	uint8_t bytes[GW_REVOCATION_BYTES];
};

struct gw_notices {
	struct root *roots[GW_NOTICES_ROOTS_MAX];
	size_t root_count;
	struct revocation *v; /* in order of id */
	size_t count, cap;
};

/* --- roots --- */

static int add_root(struct gw_notices *s, const struct gw_root *root, struct gw_bytes b)
{
	struct root *r;

	if (s->root_count == GW_NOTICES_ROOTS_MAX)
		return GW_ELIMIT;
	r = malloc(sizeof *r + b.n);
	if (!r)
		return GW_ENOMEM;
	r->root = *root;
	r->n = b.n;
	memcpy(r->bytes, b.p, b.n);
	s->roots[s->root_count++] = r;
	return 0;
}

int gw_notices_new(struct gw_notices **out, const struct gw_root *root, struct gw_bytes signed_bytes)
{
	struct gw_notices *s = calloc(1, sizeof *s);
	int err = s ? add_root(s, root, signed_bytes) : GW_ENOMEM;

	if (err) {
		free(s);
		return err;
	}
	*out = s;
	return 0;
}

void gw_notices_free(struct gw_notices *s)
{
	if (!s)
		return;
	for (size_t i = 0; i < s->root_count; i++)
		free(s->roots[i]);
	free(s->v);
	free(s);
}

const struct gw_root *gw_notices_root(const struct gw_notices *s)
{
	return &s->roots[s->root_count - 1]->root;
}

size_t gw_notices_roots(const struct gw_notices *s, uint64_t version, struct gw_bytes *out, size_t max)
{
	size_t n = 0;

	for (size_t i = 0; i < s->root_count && n < max; i++)
		if (s->roots[i]->root.version > version)
			out[n++] = (struct gw_bytes){s->roots[i]->bytes, s->roots[i]->n};
	return n;
}

size_t gw_notices_roots_from(const struct gw_notices *s, const struct gw_digest *id, struct gw_bytes *out, size_t max)
{
	for (size_t i = 0; i < s->root_count; i++)
		if (gw_digest_equal(id, &s->roots[i]->root.id))
			return gw_notices_roots(s, s->roots[i]->root.version - 1, out, max);
	return 0;
}

/* --- revocations --- */

uint64_t gw_notice_id(struct gw_bytes b)
{
	/* A fixed key: all hosts must agree. Only what an admission key signed is ever compared. */
	return gw_siphash13(0x6e6f746963657331u, 0x676f647769742031u, b.p, b.n);
}

/* Where it is, or belongs. */
static size_t place_of(const struct gw_notices *s, uint64_t id)
{
	return GW_PARTITION_POINT(i, s->count, s->v[i].id < id);
}

int gw_notices_knows(const struct gw_notices *s, uint64_t id)
{
	size_t i = place_of(s, id);

	return i < s->count && s->v[i].id == id;
}

static int add_revocation(struct gw_notices *s, const struct gw_revocation *v, struct gw_bytes b)
{
	uint64_t id = gw_notice_id(b);
	size_t i = place_of(s, id);

	if (i < s->count && s->v[i].id == id)
		return GW_EEXIST;
	if (s->count == GW_NOTICES_MAX)
		return GW_ELIMIT;
	if (GW_ARRAY_ROOM(s->v, s->count, s->cap, 16))
		return GW_ENOMEM;
	memmove(&s->v[i + 1], &s->v[i], (s->count - i) * sizeof *s->v);
	s->count++;
	s->v[i].v = *v;
	s->v[i].id = id;
	memcpy(s->v[i].bytes, b.p, GW_REVOCATION_BYTES); /* open refuses any other length */
	return 0;
}

static size_t keep(struct gw_notices *s, int (*holds)(const struct gw_notices *s, const struct gw_revocation *v, uint64_t now_ns),
		   uint64_t now_ns)
{
	size_t kept = 0, all = s->count;

	for (size_t i = 0; i < all; i++)
		if (holds(s, &s->v[i].v, now_ns))
			s->v[kept++] = s->v[i];
	s->count = kept;
	return all - kept;
}

static int is_current(const struct gw_notices *s, const struct gw_revocation *v, uint64_t now_ns)
{
	(void)s;
	return now_ns < v->expires_ns;
}

static int is_trusted(const struct gw_notices *s, const struct gw_revocation *v, uint64_t now_ns)
{
	(void)now_ns;
	return !gw_root_allows_admission(gw_notices_root(s), v->signer, v->created_ns, NULL);
}

size_t gw_notices_expire(struct gw_notices *s, uint64_t now_ns)
{
	return keep(s, is_current, now_ns);
}

/* --- both --- */

int gw_notices_add(struct gw_notices *s, const struct gw_notice *notice, struct gw_bytes b, struct gw_diag *why)
{
	int err = 0;

	if (notice->kind == GW_NOTICE_REVOCATION)
		err = add_revocation(s, &notice->u.revocation, b);
	else if (notice->kind == GW_NOTICE_ROOT && notice->u.root.version != gw_notices_root(s)->version + 1)
		err = GW_EROLLBACK;
	else if (notice->kind == GW_NOTICE_ROOT && !(err = add_root(s, &notice->u.root, b)))
		(void)keep(s, is_trusted, 0);
	return err ? gw_diag_set(why, err, "cannot store the notice: %s", gw_err_text(err)) : 0;
}

struct gw_standing gw_standing_of(const struct gw_member *m)
{
	struct gw_standing s = {.delegated_ns = m->delegation.created_ns, .issued_ns = m->issued_ns};

	memcpy(s.identity, m->identity, sizeof s.identity);
	memcpy(s.token, m->delegation.pk, sizeof s.token);
	memcpy(s.signer, m->delegation.signer, sizeof s.signer);
	memcpy(s.island, m->delegation.island, sizeof s.island);
	return s;
}

enum verdict { FINE, NOT_ANEW, OUT };

static enum verdict judge(const struct gw_revocation *v, const struct gw_standing *m)
{
	if (v->what == GW_REVOKED_HOST)
		return memcmp(v->key, m->identity, sizeof v->key) ? FINE : OUT;
	if (memcmp(v->key, m->token, sizeof v->key))
		return FINE;
	return v->what == GW_REVOKED_ALL || m->issued_ns > v->created_ns ? OUT : NOT_ANEW;
}

static int allow(const struct gw_notices *s, const struct gw_standing *m, enum verdict least, struct gw_diag *why)
{
	int err = gw_root_allows_admission(gw_notices_root(s), m->signer, m->delegated_ns, why);

	for (size_t i = 0; !err && i < s->count; i++)
		if (judge(&s->v[i].v, m) >= least)
			err = gw_diag_set(why, GW_EREVOKED, "%s was revoked", s->v[i].v.what == GW_REVOKED_HOST ? "the host's key"
												       :
													"the host's "
													"join token");
	return err;
}

int gw_notices_allow(const struct gw_notices *s, const struct gw_standing *m, struct gw_diag *why)
{
	return allow(s, m, OUT, why);
}

int gw_notices_allow_join(const struct gw_notices *s, const struct gw_standing *m, struct gw_diag *why)
{
	return allow(s, m, NOT_ANEW, why);
}

uint64_t gw_notices_digest(const struct gw_notices *s)
{
	uint64_t sum = gw_notices_root(s)->version;

	for (size_t i = 0; i < s->count; i++)
		sum += s->v[i].id;
	return sum;
}

size_t gw_notices_count(const struct gw_notices *s)
{
	return s->count;
}

struct gw_bytes gw_notices_at(const struct gw_notices *s, size_t i, uint64_t *id)
{
	*id = s->v[i].id;
	return (struct gw_bytes){s->v[i].bytes, GW_REVOCATION_BYTES};
}

/* --- kept --- */

static void put(struct gw_wr *w, const uint8_t *p, size_t n)
{
	gw_wr_u16(w, (uint16_t)n);
	gw_wr_bytes(w, p, n);
}

int gw_notices_write(const struct gw_notices *s, struct gw_wr *w)
{
	for (size_t i = 1; i < s->root_count; i++)
		put(w, s->roots[i]->bytes, s->roots[i]->n);
	for (size_t i = 0; i < s->count; i++)
		put(w, s->v[i].bytes, GW_REVOCATION_BYTES);
	return w->err;
}

/* Older roots than the first, which the operator may have put there since; what has ended; what was signed by who may not any more. */
static int is_outdated(int err)
{
	return err == GW_EROLLBACK || err == GW_EEXPIRED || err == GW_EUNTRUSTED;
}

int gw_notices_read(struct gw_notices *s, uint64_t now_ns, const void *p, size_t n, struct gw_diag *why)
{
	struct gw_notice *notice = malloc(sizeof *notice);
	struct gw_rd r;
	int err = notice ? 0 : GW_ENOMEM, damaged = 0;

	gw_rd_init(&r, p, n);
	while (!err && gw_rd_left(&r)) {
		struct gw_bytes b;
		int refused;

		b.n = gw_rd_u16(&r);
		b.p = gw_rd_bytes(&r, b.n);
		err = r.err;
		if (err)
			break;
		refused = gw_notice_open(gw_notices_root(s), now_ns, b.p, b.n, notice, NULL);
		if (!refused)
			err = gw_notices_add(s, notice, b, NULL);
		else if (!is_outdated(refused))
			damaged = refused;
	}
	free(notice);
	err = err ? err : damaged;
	return err ? gw_diag_set(why, err, "cannot read the stored root records and revocations: %s",
				 gw_err_text(err)) : 0;
}
