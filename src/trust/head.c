#include <string.h>

#include "trust/manifest.h"
#include "trust/name.h"

static const char *list_odd(const struct gw_head_entry *v, uint32_t n, uint64_t newest, int anchors)
{
	if (n > GW_HEAD_LIST_MAX)
		return "it lists too many anchors or cumulative patches";
	for (uint32_t i = 0; i < n; i++) {
		if (gw_digest_is_zero(&v[i].manifest))
			return "an anchor or cumulative patch has no manifest";
		if (v[i].to > newest)
			return "an anchor or cumulative patch is newer than the newest version";
		if (anchors ? v[i].from != v[i].to : v[i].from >= v[i].to)
			return "an anchor or cumulative patch has an invalid version range";
	}
	return NULL;
}

static const char *adapters_odd(const struct gw_head_adapters *l)
{
	if (l->count > GW_HEAD_ADAPTERS_MAX)
		return "it lists too many adapters";
	for (const struct gw_head_adapter *a = l->v; a < l->v + l->count; a++) {
		if (gw_digest_is_zero(&a->manifest) || !gw_name_ok(a->name, strnlen(a->name, sizeof a->name), GW_ADAPTER_NAME_MAX))
			return "an adapter has no manifest or an invalid name";
		for (const struct gw_head_adapter *b = l->v; b < a; b++)
			if (!strcmp(a->name, b->name))
				return "it lists an adapter twice";
	}
	return NULL;
}

static const char *odd(const struct gw_head *h)
{
	const char *what;

	if (!gw_name_ok(h->policy, strnlen(h->policy, sizeof h->policy), GW_POLICY_NAME_MAX))
		return "its policy name is invalid";
	if (!h->root_epoch || !h->sequence)
		return "its root epoch and sequence must be at least 1";
	if (h->expires_ns <= h->created_ns || h->expires_ns - h->created_ns > GW_HEAD_LIFE_MAX_NS)
		return "it must expire within an hour after its creation";
	if (gw_digest_is_zero(&h->manifest))
		return "it names no manifest";
	if (h->lost_steps > h->newest || (h->lost_steps && h->skip_count >= GW_HEAD_LIST_MAX))
		return "it cannot list its lost patch";
	what = list_odd(h->anchors, h->anchor_count, h->newest, 1);
	if (!what)
		what = adapters_odd(&h->adapters);
	return what ? what : list_odd(h->skips, h->skip_count, h->newest, 0);
}

static void write_list(struct gw_wr *w, const struct gw_head_entry *v, uint32_t n)
{
	for (uint32_t i = 0; i < n; i++) {
		gw_wr_bytes(w, v[i].manifest.b, sizeof v[i].manifest.b);
		gw_wr_u64(w, v[i].from);
		gw_wr_u64(w, v[i].to);
	}
}

static void read_list(struct gw_rd *r, struct gw_head_entry *v, uint32_t n)
{
	if (n > GW_HEAD_LIST_MAX) {
		gw_rd_fail(r, GW_ELIMIT);
		return;
	}
	for (uint32_t i = 0; i < n; i++) {
		gw_rd_copy(r, v[i].manifest.b, sizeof v[i].manifest.b);
		v[i].from = gw_rd_u64(r);
		v[i].to = gw_rd_u64(r);
	}
}

void gw_head_adapters_write(const struct gw_head_adapters *l, struct gw_wr *w)
{
	if (l->count)
		gw_wr_u8(w, (uint8_t)l->count);
	for (uint32_t i = 0; i < l->count; i++) {
		gw_name_write(w, l->v[i].name);
		gw_wr_u64(w, l->v[i].version);
		gw_wr_bytes(w, l->v[i].manifest.b, sizeof l->v[i].manifest.b);
	}
}

void gw_head_adapters_read(struct gw_head_adapters *l, struct gw_rd *r)
{
	l->count = 0;
	if (!gw_rd_left(r))
		return;
	l->count = gw_rd_u8(r);
	if (!l->count || l->count > GW_HEAD_ADAPTERS_MAX)
		gw_rd_fail(r, l->count ? GW_ELIMIT : GW_ETRAILING);
	for (uint32_t i = 0; !r->err && i < l->count; i++) {
		gw_name_read(r, l->v[i].name, GW_ADAPTER_NAME_MAX, 0);
		l->v[i].version = gw_rd_u64(r);
		gw_rd_copy(r, l->v[i].manifest.b, sizeof l->v[i].manifest.b);
	}
}

void gw_head_write(const struct gw_head *h, struct gw_wr *w)
{
	gw_wr_bytes(w, GW_MAGIC_HEAD, GW_MAGIC_BYTES);
	gw_wr_bytes(w, h->run, sizeof h->run);
	gw_wr_u64(w, h->root_epoch);
	gw_wr_u64(w, h->sequence);
	gw_wr_u64(w, h->newest);
	gw_wr_bytes(w, h->manifest.b, sizeof h->manifest.b);
	gw_wr_u64(w, h->created_ns);
	gw_wr_u64(w, h->expires_ns);
	gw_wr_u32(w, h->anchor_count);
	gw_wr_u32(w, h->skip_count + (h->lost_steps != 0));
	gw_name_write(w, h->policy);
	write_list(w, h->anchors, h->anchor_count);
	write_list(w, h->skips, h->skip_count);
	write_list(w, &(struct gw_head_entry){h->manifest, gw_head_available(h), h->newest}, h->lost_steps != 0);
	gw_head_adapters_write(&h->adapters, w);
}

/* A head says that its newest patch is lost by listing it as the last cumulative patch. A new field would make hosts of
 * release 0.5.0 refuse the head, while this entry tells them nothing but the truth. */
static void take_lost_patch(struct gw_head *h)
{
	struct gw_head_entry *last = h->skip_count ? &h->skips[h->skip_count - 1] : NULL;

	if (!last || !gw_digest_equal(&last->manifest, &h->manifest) || last->to != h->newest || last->from >= last->to)
		return;
	h->lost_steps = last->to - last->from;
	*last = (struct gw_head_entry){};
	h->skip_count--;
}

static int parse(struct gw_rd *r, struct gw_head *h)
{
	gw_rd_copy(r, h->run, sizeof h->run);
	h->root_epoch = gw_rd_u64(r);
	h->sequence = gw_rd_u64(r);
	h->newest = gw_rd_u64(r);
	gw_rd_copy(r, h->manifest.b, sizeof h->manifest.b);
	h->created_ns = gw_rd_u64(r);
	h->expires_ns = gw_rd_u64(r);
	h->anchor_count = gw_rd_u32(r);
	h->skip_count = gw_rd_u32(r);
	gw_name_read(r, h->policy, GW_POLICY_NAME_MAX, 0);
	read_list(r, h->anchors, h->anchor_count);
	read_list(r, h->skips, h->skip_count);
	if (!r->err)
		take_lost_patch(h);
	gw_head_adapters_read(&h->adapters, r);
	return gw_rd_end(r);
}

int gw_head_sign_by(struct gw_head *h, const struct gw_signer *s, uint8_t **signed_bytes, size_t *n, struct gw_diag *why)
{
	struct gw_wr w;
	int err;

	*signed_bytes = NULL;
	*n = 0;
	if (odd(h))
		return GW_EINVAL;
	gw_wr_init(&w, GW_HEAD_MAX);
	gw_head_write(h, &w);
	err = gw_signed_seal_by(&w, 0, s, why);
	if (err) {
		gw_wr_free(&w);
		return err;
	}
	gw_digest_of(w.p, w.n, &h->id);
	return gw_wr_take(&w, signed_bytes, n);
}

int gw_head_open(const void *p, size_t n, const uint8_t pk[32], struct gw_head *h, struct gw_diag *why)
{
	const char *what;
	struct gw_rd r;
	int err = gw_signed_open(p, n, GW_HEAD_MAX, GW_MAGIC_HEAD, "head", pk, &r, why);

	memset(h, 0, sizeof *h);
	if (err)
		return err;
	err = parse(&r, h);
	if (err)
		return gw_diag_set(why, err, "head refused, although its signature is valid: %s", gw_err_text(err));
	what = odd(h);
	if (what)
		return gw_diag_set(why, GW_EMALFORMED, "head %llu of %s refused: %s", (unsigned long long)h->sequence,
				   h->policy, what);
	gw_digest_of(p, n, &h->id);
	return 0;
}

int gw_head_is_bridge(const struct gw_head *h, uint32_t i)
{
	return i > 0 && h->anchors[i].to == h->anchors[i - 1].to;
}

const char *gw_adapter_unbound(const struct gw_manifest *m, const struct gw_head *h, const struct gw_manifest *base)
{
	if (m->kind != GW_KIND_ADAPTER || m->encoding != GW_ENCODING_PLAIN)
		return "its manifest does not describe a plain LoRA adapter";
	if (strcmp(m->policy, h->policy) || memcmp(m->run, h->run, sizeof m->run))
		return "it is signed for a different policy or run";
	return base && memcmp(&m->before, &base->after, sizeof m->before) ?
		"it is signed for a base with a different fingerprint" : NULL;
}
