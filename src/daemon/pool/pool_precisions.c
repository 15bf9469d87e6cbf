/* What several precisions change in the text of requests and replies (proto/POOL.md, "Precisions"). */
#include <stdio.h>
#include <string.h>

#include "base/hex.h"
#include "base/map.h"
#include "base/num.h"
#include "daemon/pool/pool_request.h"
#include "gate/pick.h"
#include "trust/name.h"

_Static_assert((int)GW_WANT_JOB_BYTES == (int)GW_RUN_SHARED_BYTES, "constraints must compare what precisions share");

enum { TAIL_BYTES = 16 * 1024 }; /* Only the list of parts follows the stamp of an unstreamed reply. */

const char *gw_pool_precision_name(const struct gw_island_pool *pool, unsigned precision)
{
	if (precision >= GW_PRECISIONS_MAX)
		return pool->conversions[precision - GW_PRECISIONS_MAX];
	return precision < pool->settings.precision_n ? pool->settings.precisions[precision].name : "";
}

/* The search begins at a hash of the name, so that a stored hold usually finds the same number after a restart. */
int gw_pool_precision_of(struct gw_island_pool *pool, unsigned declared, struct gw_text converts_to, unsigned *out)
{
	const char *source = gw_pool_precision_name(pool, declared);
	char name[sizeof pool->conversions[0]];
	uint64_t hash;

	*out = declared;
	if (!converts_to.n || !source[0])
		return 0;
	if (!gw_name_ok(converts_to.p, converts_to.n, GW_CONVERSION_BYTES - 1)) /* It goes into headers and JSON. */
		converts_to = (struct gw_text){"other", strlen("other")};
	(void)snprintf(name, sizeof name, "%.*s-from-%s", (int)converts_to.n, converts_to.p, source);
	hash = gw_siphash13(0, 0, name, strlen(name)) % GW_POOL_CONVERSIONS_MAX;
	for (unsigned i = 0; i < GW_POOL_CONVERSIONS_MAX; i++) {
		const unsigned slot = (unsigned)(hash + i) % GW_POOL_CONVERSIONS_MAX;

		if (pool->conversions[slot][0] && strcmp(pool->conversions[slot], name) != 0)
			continue;
		(void)snprintf(pool->conversions[slot], sizeof name, "%s", name);
		*out = GW_PRECISIONS_MAX + slot;
		return 0;
	}
	return GW_ELIMIT;
}

unsigned gw_pool_find_precision(const struct gw_island_pool *pool, struct gw_http_text name, struct gw_diag *why)
{
	char names[GW_PRECISIONS_MAX * (sizeof pool->settings.precisions->name + 2)] = "";

	for (unsigned i = 0; i < pool->settings.precision_n; i++) {
		const struct gw_precision *p = &pool->settings.precisions[i];

		if (name.n && (gw_http_is(name, p->name) || gw_http_is(name, p->format)))
			return 1u << i;
		(void)snprintf(names + strlen(names), sizeof names - strlen(names), "%s%s", i ? ", " : "", p->name);
	}
	for (unsigned i = 0; name.n && i < GW_POOL_CONVERSIONS_MAX; i++)
		if (gw_http_is(name, pool->conversions[i]))
			return 1u << (GW_PRECISIONS_MAX + i);
	(void)gw_diag_set(why, GW_EINVAL, "the pool does not have that precision; publish.precisions lists %s",
			  names[0] ? names : "none");
	return 0;
}

int gw_pool_is_conversion_name(const struct gw_island_pool *pool, struct gw_http_text name)
{
	for (unsigned i = 0; i < pool->settings.precision_n; i++) {
		char end[sizeof "-from-" + sizeof pool->settings.precisions->name];
		const size_t n = (size_t)snprintf(end, sizeof end, "-from-%s", pool->settings.precisions[i].name);

		if (name.n > n && !memcmp(name.p + name.n - n, end, n))
			return 1;
	}
	return 0;
}

/* The new run gets as many digits as the client has given, so nothing moves. */
static void overwrite_run(char *at, const char run[33])
{
	memcpy(at, run, gw_min_u64(strspn(at, "0123456789abcdefABCDEF"), 32));
}

void gw_pool_rename_run(struct gw_pool_request *p, size_t body_at)
{
	struct gw_wr *w = &p->body.outgoing;
	struct gw_bytes named;
	char run[33], *found;

	if (w->err || p->routed.want.run_digits <= 2 * GW_WANT_JOB_BYTES ||
	    !memcmp(p->attempt.gate_run, p->routed.want.run, sizeof p->attempt.gate_run))
		return;
	(void)gw_hex(run, p->attempt.gate_run, sizeof p->attempt.gate_run);
	named = gw_pick(gw_pick((struct gw_bytes){w->p + body_at, w->n - body_at}, "weight_version"), "run");
	if (named.n && named.p[0] == '"')
		overwrite_run((char *)w->p + (named.p - w->p) + 1, run);
	w->p[body_at - 1] = 0;
	for (char *at = (char *)w->p; (at = strcasestr(at, "policy-version-accept:")); at++)
		if ((found = memmem(at, strcspn(at, "\r"), "run=", strlen("run="))))
			overwrite_run(found + strlen("run="), run);
	w->p[body_at - 1] = '\n';
}

/* Generated text cannot contain the mark, because its quotes would be escaped. */
int gw_pool_stamp_precision(struct gw_pool_reply *r, size_t *n)
{
	static const char mark[] = "\"weight_version_start\":";
	struct gw_gate_bytes *b = &r->content;
	size_t at = r->has_events || *n < TAIL_BYTES ? 0 : *n - TAIL_BYTES;

	for (const uint8_t *found; at < *n && (found = memmem(b->p + at, *n - at, mark, strlen(mark)));) {
		char member[32 + GW_POOL_PRECISION_NAME_BYTES];
		const size_t added =
			(size_t)snprintf(member, sizeof member, "\"weight_precision\":\"%s\",", r->precision);

		at = (size_t)(found - b->p);
		if (gw_gate_bytes_add(b, member, added))
			return GW_ENOMEM;
		memmove(b->p + at + added, b->p + at, b->n - added - at);
		memcpy(b->p + at, member, added);
		*n += added;
		at += added + strlen(mark);
	}
	return 0;
}
