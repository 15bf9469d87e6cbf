#include "trust/notice.h"

#include <string.h>

static const char *odd(const struct gw_revocation *v)
{
	if (v->what < GW_REVOKED_HOST || v->what > GW_REVOKED_ALL)
		return "it does not say what is revoked";
	if (v->created_ns >= v->expires_ns)
		return "its timestamps are out of order";
	return NULL;
}

int gw_revocation_sign(struct gw_revocation *v, const uint8_t admission_sk[64], struct gw_wr *w, struct gw_diag *why)
{
	const char *what = odd(v);
	size_t start = w->n;

	if (what)
		return gw_diag_set(why, GW_EINVAL, "cannot create a revocation: %s", what);
	memcpy(v->signer, admission_sk + 32, sizeof v->signer);
	gw_wr_bytes(w, GW_MAGIC_REVOCATION, GW_MAGIC_BYTES);
	gw_wr_u8(w, (uint8_t)v->what);
	gw_wr_bytes(w, v->key, sizeof v->key);
	gw_wr_u64(w, v->created_ns);
	gw_wr_u64(w, v->expires_ns);
	return gw_signed_seal(w, start, admission_sk);
}

static int read_revocation(const void *p, size_t n, struct gw_revocation *v, struct gw_diag *why)
{
	const char *what;
	struct gw_rd r;
	int err = gw_signed_open(p, n, GW_REVOCATION_BYTES, GW_MAGIC_REVOCATION, "revocation", NULL, &r, why);

	if (err)
		return err;
	v->what = (enum gw_revoked)gw_rd_u8(&r);
	gw_rd_copy(&r, v->key, sizeof v->key);
	v->created_ns = gw_rd_u64(&r);
	v->expires_ns = gw_rd_u64(&r);
	memcpy(v->signer, gw_signed_signer(p, n), sizeof v->signer);
	err = gw_rd_end(&r);
	what = err ? gw_err_text(err) : odd(v);
	return what ? gw_diag_set(why, err ? err : GW_EMALFORMED, "revocation refused: %s", what) : 0;
}

int gw_revocation_open(const struct gw_root *r, uint64_t now_ns, const void *p, size_t n, struct gw_revocation *v,
		       struct gw_diag *why)
{
	int err;

	memset(v, 0, sizeof *v);
	err = read_revocation(p, n, v, why);
	if (!err)
		err = gw_root_allows_admission(r, v->signer, v->created_ns, why);
	if (!err && now_ns >= v->expires_ns)
		err = gw_diag_set(why, GW_EEXPIRED, "revocation refused: it has expired");
	if (err)
		memset(v, 0, sizeof *v);
	return err;
}

static int open_admission(const struct gw_root *r, uint64_t now_ns, const void *p, size_t n, struct gw_delegation *d,
			  struct gw_diag *why)
{
	int err = gw_delegation_open(r, now_ns, p, n, d, why);

	if (err || d->own)
		return err;
	return gw_diag_set(why, GW_EMALFORMED,
			   "notice refused: it contains a delegation that is not bound to a host's key");
}

int gw_notice_open(const struct gw_root *r, uint64_t now_ns, const void *p, size_t n, struct gw_notice *out,
		   struct gw_diag *why)
{
	int err;

	memset(out, 0, sizeof *out);
	if (n < GW_MAGIC_BYTES)
		return gw_diag_set(why, GW_ETRUNC, "notice refused: it is truncated to %zu bytes", n);
	if (!memcmp(p, GW_MAGIC_REVOCATION, GW_MAGIC_BYTES)) {
		out->kind = GW_NOTICE_REVOCATION;
		err = gw_revocation_open(r, now_ns, p, n, &out->u.revocation, why);
	} else if (!memcmp(p, GW_MAGIC_DELEGATION, GW_MAGIC_BYTES)) {
		out->kind = GW_NOTICE_ADMISSION;
		err = open_admission(r, now_ns, p, n, &out->u.admission, why);
	} else {
		out->kind = GW_NOTICE_ROOT;
		err = gw_root_next(r, p, n, &out->u.root, why);
	}
	if (err)
		memset(out, 0, sizeof *out);
	return err;
}
