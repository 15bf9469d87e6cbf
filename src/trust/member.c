#include "trust/member.h"

#include <stdio.h>
#include <string.h>

#include "trust/signed.h"

/* gw_signed_open, or gw_signed_reopen. */
typedef int open_fn(const void *p, size_t n, size_t max, const char *magic, const char *what, const uint8_t *pk,
		    struct gw_rd *raw, struct gw_diag *why);

/* --- roles --- */

static const struct {
	uint32_t bit;
	const char *name;
} role_names[] = {{GW_ROLE_ISLAND, "island"}, {GW_ROLE_SEED, "seed"}, {GW_ROLE_RELAY, "relay"}, {GW_ROLE_JOIN, "join"}};

enum { ROLE_NAMES = sizeof role_names / sizeof role_names[0] };

uint32_t gw_roles_parse(const char *text)
{
	uint32_t roles = 0;

	for (;; text++) {
		size_t n = strcspn(text, ","), i = 0;

		while (i < ROLE_NAMES && (strlen(role_names[i].name) != n || strncmp(role_names[i].name, text, n)))
			i++;
		if (i == ROLE_NAMES)
			return 0;
		roles |= role_names[i].bit;
		text += n;
		if (!*text)
			return roles;
	}
}

char *gw_roles_format(char *buf, uint32_t roles)
{
	char *at = buf;

	*at = 0;
	for (size_t i = 0; i < ROLE_NAMES; i++)
		if (roles & role_names[i].bit)
			at += sprintf(at, "%s%s", at == buf ? "" : ",", role_names[i].name);
	return buf;
}

static int roles_ok(uint32_t roles)
{
	return roles && !(roles & ~(uint32_t)GW_ROLES_ALL);
}

static int text_ok(const char *name, int empty_ok)
{
	size_t n = strnlen(name, GW_NAME_MAX + 1);

	return (!n && empty_ok) || gw_name_ok(name, n, GW_NAME_MAX);
}

/* --- delegation --- */

/* Beside the roles on the wire. */
#define OWN (UINT32_C(1) << 31)
#define ISLAND (UINT32_C(1) << 30) /* an island is named, at the end */

static const char *delegation_odd(const struct gw_delegation *d)
{
	if (!text_ok(d->region, 1))
		return "its region name is invalid";
	if (!text_ok(d->island, 1))
		return "its island name is invalid";
	if (!roles_ok(d->roles))
		return "it grants no role, or an unknown role";
	if (d->created_ns >= d->join_until_ns || d->join_until_ns > d->expires_ns)
		return "its timestamps are out of order";
	return NULL;
}

int gw_delegation_sign(struct gw_delegation *d, const uint8_t admission_sk[64], struct gw_wr *w, struct gw_diag *why)
{
	const char *what = delegation_odd(d);
	size_t start = w->n;

	if (what)
		return gw_diag_set(why, GW_EINVAL, "cannot create a delegation: %s", what);
	memcpy(d->signer, admission_sk + 32, sizeof d->signer);
	gw_wr_bytes(w, GW_MAGIC_DELEGATION, GW_MAGIC_BYTES);
	gw_wr_bytes(w, d->pk, sizeof d->pk);
	gw_name_write(w, d->region);
	gw_wr_u32(w, d->roles | (d->own ? OWN : 0) | (d->island[0] ? ISLAND : 0));
	gw_wr_u64(w, d->created_ns);
	gw_wr_u64(w, d->join_until_ns);
	gw_wr_u64(w, d->expires_ns);
	if (d->island[0])
		gw_name_write(w, d->island);
	return gw_signed_seal(w, start, admission_sk);
}

static int delegation_read(open_fn *opener, const void *p, size_t n, struct gw_delegation *d, struct gw_diag *why)
{
	const char *what;
	int island;
	struct gw_rd r;
	int err = opener(p, n, GW_DELEGATION_MAX, GW_MAGIC_DELEGATION, "delegation", NULL, &r, why);

	memset(d, 0, sizeof *d);
	if (err)
		return err;
	gw_rd_copy(&r, d->pk, sizeof d->pk);
	gw_name_read(&r, d->region, GW_NAME_MAX, 1);
	d->roles = gw_rd_u32(&r);
	d->own = (d->roles & OWN) != 0;
	island = (d->roles & ISLAND) != 0;
	d->roles &= ~(OWN | ISLAND);
	d->created_ns = gw_rd_u64(&r);
	d->join_until_ns = gw_rd_u64(&r);
	d->expires_ns = gw_rd_u64(&r);
	if (island)
		gw_name_read(&r, d->island, GW_NAME_MAX, 0);
	memcpy(d->signer, gw_signed_signer(p, n), sizeof d->signer);
	err = gw_rd_end(&r);
	what = err ? gw_err_text(err) : delegation_odd(d);
	if (!what)
		return 0;
	memset(d, 0, sizeof *d);
	return gw_diag_set(why, err ? err : GW_EMALFORMED, "delegation refused: %s", what);
}

/* The key first: the bytes are not looked into before they are known to be an admission key's. */
static int delegation_open(open_fn *opener, const struct gw_root *r, uint64_t now_ns, const void *p, size_t n,
			   struct gw_delegation *d, struct gw_diag *why)
{
	const uint8_t *signer = gw_signed_signer(p, n);
	int err = GW_EUNTRUSTED;

	memset(d, 0, sizeof *d);
	if (!signer)
		return gw_diag_set(why, GW_ETRUNC, "delegation refused: it is truncated to %zu bytes", n);
	for (uint32_t i = 0; err && i < r->admission_count; i++)
		if (!memcmp(r->admissions[i].pk, signer, GW_SIGNER_BYTES))
			err = 0;
	if (err)
		return gw_diag_set(why, err,
				   "delegation refused: it is not signed by an admission key of the root record");
	err = delegation_read(opener, p, n, d, why);
	if (!err)
		err = gw_root_allows_admission(r, signer, d->created_ns, why);
	if (!err && now_ns >= d->expires_ns)
		err = gw_diag_set(why, GW_EEXPIRED, "delegation refused: it has expired; get a new join token");
	if (err)
		memset(d, 0, sizeof *d);
	return err;
}

int gw_delegation_read(const void *p, size_t n, struct gw_delegation *d, struct gw_diag *why)
{
	return delegation_read(gw_signed_open, p, n, d, why);
}

int gw_delegation_open(const struct gw_root *r, uint64_t now_ns, const void *p, size_t n, struct gw_delegation *d,
		       struct gw_diag *why)
{
	return delegation_open(gw_signed_open, r, now_ns, p, n, d, why);
}

/* --- certificate --- */

static const char *certificate_odd(const struct gw_member *m)
{
	const struct gw_delegation *d = &m->delegation;

	if (!text_ok(m->name, 0) || !text_ok(m->region, 0) || !text_ok(m->island, 1))
		return "its host, region or island name is invalid";
	if (d->region[0] && strcmp(d->region, m->region))
		return "its join token is for a different region";
	if (d->island[0] && m->island[0] && strcmp(d->island, m->island))
		return "its join token is for a different island";
	if (d->own && memcmp(d->pk, m->identity, sizeof d->pk))
		return "its join token was issued for a different host";
	if (!roles_ok(m->roles) || (m->roles & ~d->roles))
		return "it claims a role that its join token does not grant";
	if (m->issued_ns < d->created_ns || m->expires_ns > d->expires_ns || m->issued_ns >= m->expires_ns)
		return "it is valid for a period that its join token does not cover";
	return NULL;
}

static void certificate_write(const struct gw_member *m, struct gw_wr *w)
{
	gw_wr_bytes(w, GW_MAGIC_CERTIFICATE, GW_MAGIC_BYTES);
	gw_wr_bytes(w, m->identity, sizeof m->identity);
	gw_wr_bytes(w, m->curve, sizeof m->curve);
	gw_name_write(w, m->name);
	gw_name_write(w, m->region);
	gw_name_write(w, m->island);
	gw_wr_u32(w, m->roles);
	gw_wr_u64(w, m->issued_ns);
	gw_wr_u64(w, m->expires_ns);
}

static int certificate_read(open_fn *opener, const void *p, size_t n, struct gw_member *m, struct gw_diag *why)
{
	const char *what;
	struct gw_rd r;
	int err = opener(p, n, GW_MEMBER_MAX, GW_MAGIC_CERTIFICATE, "certificate", m->delegation.pk, &r, why);

	if (err)
		return err;
	gw_rd_copy(&r, m->identity, sizeof m->identity);
	gw_rd_copy(&r, m->curve, sizeof m->curve);
	gw_name_read(&r, m->name, GW_NAME_MAX, 0);
	gw_name_read(&r, m->region, GW_NAME_MAX, 0);
	gw_name_read(&r, m->island, GW_NAME_MAX, 1);
	m->roles = gw_rd_u32(&r);
	m->issued_ns = gw_rd_u64(&r);
	m->expires_ns = gw_rd_u64(&r);
	err = gw_rd_end(&r);
	what = err ? gw_err_text(err) : certificate_odd(m);
	if (!what)
		return 0;
	return gw_diag_set(why, err ? err : GW_EMALFORMED, "certificate of host %s refused: %s", m->name, what);
}

/* --- presence --- */

static const char *presence_odd(const struct gw_member *m)
{
	if (m->address_count > GW_MEMBER_ADDRESSES_MAX)
		return "it has too many addresses";
	for (uint32_t i = 0; i < m->address_count; i++) {
		const struct gw_address *a = &m->addresses[i];

		if (a->scope != GW_SCOPE_REGION && a->scope != GW_SCOPE_ANY)
			return "an address has an unknown scope";
		if (!gw_address_ok(a->control, strnlen(a->control, sizeof a->control)) ||
		    !gw_address_ok(a->bulk, strnlen(a->bulk, sizeof a->bulk)))
			return "an address is not of the form host:port";
	}
	return NULL;
}

static void presence_write(const struct gw_member *m, struct gw_wr *w)
{
	gw_wr_bytes(w, GW_MAGIC_PRESENCE, GW_MAGIC_BYTES);
	gw_wr_u64(w, m->stamp_ns);
	gw_wr_u8(w, (uint8_t)m->address_count);
	for (uint32_t i = 0; i < m->address_count; i++) {
		gw_wr_u8(w, m->addresses[i].scope);
		gw_name_write(w, m->addresses[i].control);
		gw_name_write(w, m->addresses[i].bulk);
	}
}

static int presence_read(open_fn *opener, const void *p, size_t n, struct gw_member *m, struct gw_diag *why)
{
	const char *what;
	struct gw_rd r;
	int err = opener(p, n, GW_MEMBER_MAX, GW_MAGIC_PRESENCE, "address record", m->identity, &r, why);

	if (err)
		return err;
	m->stamp_ns = gw_rd_u64(&r);
	m->address_count = gw_rd_u8(&r);
	if (m->address_count > GW_MEMBER_ADDRESSES_MAX)
		gw_rd_fail(&r, GW_ELIMIT);
	for (uint32_t i = 0; !r.err && i < m->address_count; i++) {
		m->addresses[i].scope = gw_rd_u8(&r);
		gw_address_read(&r, m->addresses[i].control);
		gw_address_read(&r, m->addresses[i].bulk);
	}
	err = gw_rd_end(&r);
	what = err ? gw_err_text(err) : presence_odd(m);
	if (!what)
		return 0;
	return gw_diag_set(why, err ? err : GW_EMALFORMED, "address record of host %s refused: %s", m->name, what);
}

/* --- the record: three lengths and three signed forms --- */

struct chain {
	struct gw_bytes part[3]; /* delegation, certificate, presence */
};

static int split(const void *p, size_t n, struct chain *c, struct gw_diag *why)
{
	struct gw_rd r;

	if (n > GW_MEMBER_MAX)
		return gw_diag_set(why, GW_ELIMIT, "member record refused: it has %zu bytes, but the limit is %d",
				   n, GW_MEMBER_MAX);
	gw_rd_init(&r, p, n);
	for (size_t i = 0; i < 3; i++) {
		c->part[i].n = gw_rd_u16(&r);
		c->part[i].p = gw_rd_bytes(&r, c->part[i].n);
	}
	if (gw_rd_end(&r))
		return gw_diag_set(why, gw_rd_end(&r), "member record refused: %s", gw_err_text(gw_rd_end(&r)));
	return 0;
}

static void put_part(struct gw_wr *w, const void *p, size_t n)
{
	gw_wr_u16(w, (uint16_t)n);
	gw_wr_bytes(w, p, n);
}

/* Signs what `write` writes, behind its length. */
static void seal_part(struct gw_wr *w, const struct gw_member *m, void (*write)(const struct gw_member *, struct gw_wr *),
		      const uint8_t sk[64])
{
	size_t start = w->n;

	gw_wr_u16(w, 0);
	write(m, w);
	(void)gw_signed_seal(w, start + 2, sk);
	if (!w->err) {
		size_t n = w->n - start - 2;

		w->p[start] = (uint8_t)n;
		w->p[start + 1] = (uint8_t)(n >> 8);
	}
}

int gw_member_make(const struct gw_member *m, const void *delegation, size_t n, const uint8_t delegated_sk[64],
		   const uint8_t identity_sk[64], struct gw_wr *w, struct gw_diag *why)
{
	const char *what = certificate_odd(m);
	size_t start = w->n;

	if (!what)
		what = presence_odd(m);
	if (!what && memcmp(delegated_sk + 32, m->delegation.pk, 32))
		what = "the signing key is not the one that the join token authorises";
	if (!what && memcmp(identity_sk + 32, m->identity, 32))
		what = "the identity key does not belong to this host";
	if (!what && n > GW_DELEGATION_MAX)
		what = "the delegation is too long";
	if (what)
		return gw_diag_set(why, GW_EINVAL, "cannot create a member record: %s", what);
	put_part(w, delegation, n);
	seal_part(w, m, certificate_write, delegated_sk);
	seal_part(w, m, presence_write, identity_sk);
	return !w->err && w->n - start > GW_MEMBER_MAX ? GW_ELIMIT : w->err;
}

int gw_member_renew(const struct gw_member *m, const void *record, size_t n, const uint8_t identity_sk[64],
		    struct gw_wr *w, struct gw_diag *why)
{
	const char *what = presence_odd(m);
	struct chain c;
	int err = split(record, n, &c, why);

	if (err)
		return err;
	if (!what && memcmp(identity_sk + 32, m->identity, 32))
		what = "the identity key does not belong to this host";
	if (what)
		return gw_diag_set(why, GW_EINVAL, "cannot create the host's address record: %s", what);
	put_part(w, c.part[0].p, c.part[0].n);
	put_part(w, c.part[1].p, c.part[1].n);
	seal_part(w, m, presence_write, identity_sk);
	return w->err;
}

static int member_open(open_fn *opener, const struct gw_root *r, uint64_t now_ns, const void *p, size_t n,
		       struct gw_member *m, struct gw_diag *why)
{
	struct chain c;
	int err = split(p, n, &c, why);

	memset(m, 0, sizeof *m);
	if (!err)
		err = delegation_open(opener, r, now_ns, c.part[0].p, c.part[0].n, &m->delegation, why);
	if (!err)
		err = certificate_read(opener, c.part[1].p, c.part[1].n, m, why);
	if (!err && now_ns >= m->expires_ns)
		err = gw_diag_set(why, GW_EEXPIRED,
				  "certificate of host %s refused: it has expired; the host needs a new join token",
				  m->name);
	if (!err)
		err = presence_read(opener, c.part[2].p, c.part[2].n, m, why);
	if (err)
		memset(m, 0, sizeof *m);
	return err;
}

int gw_member_open(const struct gw_root *r, uint64_t now_ns, const void *p, size_t n, struct gw_member *m,
		   struct gw_diag *why)
{
	return member_open(gw_signed_open, r, now_ns, p, n, m, why);
}

int gw_member_reopen(const struct gw_root *r, uint64_t now_ns, const void *p, size_t n, struct gw_member *m,
		     struct gw_diag *why)
{
	return member_open(gw_signed_reopen, r, now_ns, p, n, m, why);
}

int gw_member_may_join(const struct gw_member *m, uint64_t now_ns, struct gw_diag *why)
{
	if (now_ns < m->delegation.join_until_ns)
		return 0;
	return gw_diag_set(why, GW_EEXPIRED, "host %s may not join: its join token has expired; ask for a new one",
			   m->name);
}

const struct gw_address *gw_member_address(const struct gw_member *m, const char *from_region)
{
	const struct gw_address *any = NULL;

	for (uint32_t i = 0; i < m->address_count; i++) {
		if (m->addresses[i].scope == GW_SCOPE_REGION && !strcmp(from_region, m->region))
			return &m->addresses[i];
		if (m->addresses[i].scope == GW_SCOPE_ANY && !any)
			any = &m->addresses[i];
	}
	return any;
}

static const struct gw_address *marked(const struct gw_member *m, const char *mark)
{
	for (uint32_t i = 0; i < m->address_count; i++)
		if (!strcmp(m->addresses[i].control, mark))
			return &m->addresses[i];
	return NULL;
}

int gw_member_is_relay(const struct gw_member *m)
{
	return marked(m, GW_MARK_RELAY) != NULL;
}

const char *gw_member_shared(const struct gw_member *m)
{
	const struct gw_address *a = marked(m, gw_member_is_relay(m) ? GW_MARK_RELAY : GW_MARK_SHARED);

	return a ? a->bulk : NULL;
}

/* A region's own address is preferred only if it names another host than the shared port does. */
struct gw_member_route gw_member_route(const struct gw_member *m, const char *from_region)
{
	const struct gw_address *a = gw_member_address(m, from_region);
	const char *shared = gw_member_shared(m);
	struct gw_member_route r = {"", ""};

	if (a && shared &&
	    (a->scope == GW_SCOPE_ANY || a->bulk == shared ||
	     !strncmp(a->control, shared, (size_t)(strrchr(shared, ':') - shared) + 1))) {
		(void)snprintf(r.control, sizeof r.control, GW_ROUTE_SHARED "%s", shared);
		memcpy(r.bulk, r.control, sizeof r.bulk);
	} else if (a) {
		memcpy(r.control, a->control, sizeof a->control);
		memcpy(r.bulk, a->bulk, sizeof a->bulk);
	}
	return r;
}
