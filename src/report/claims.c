#include "report/claims.h"

#include <stdlib.h>
#include <string.h>

#include "base/err.h"
#include "base/num.h"

struct jury {
	const struct gw_r_policy_state *head;
	size_t asker, tellers; /* its index; hosts that have any entry */
};

static int order(uint64_t a, uint64_t b)
{
	return (a > b) - (a < b);
}

static int by_version(const void *x, const void *y)
{
	const struct gw_claim *a = x, *b = y;
	int c = memcmp(a->run, b->run, GW_RUN_SHARED_BYTES);

	return c ? c : order(a->version, b->version);
}

static int by_version_and_time(const void *x, const void *y)
{
	const struct gw_claim *a = x, *b = y;
	int c = by_version(a, b);

	return c ? c : order(a->published_ns, b->published_ns);
}

static int newest_first(const void *x, const void *y)
{
	const struct gw_claimed *a = x, *b = y;

	return a->order_ns != b->order_ns ? order(b->order_ns, a->order_ns) : by_version(b->claims, a->claims);
}

static int sure_first(const void *x, const void *y)
{
	const struct gw_claimed *a = x, *b = y;

	return a->sure != b->sure ? b->sure - a->sure : newest_first(a, b);
}

/* Saying it twice is no second voice. */
static size_t drop_repeats(struct gw_claim *v, size_t n)
{
	size_t kept = 0;

	qsort(v, n, sizeof *v, by_version);
	for (size_t i = 0; i < n; i++)
		if (!kept || by_version(&v[kept - 1], &v[i]))
			v[kept++] = v[i];
	return kept;
}

static size_t read_host(const struct gw_r_host_status *h, size_t index, size_t most, struct gw_claim *v)
{
	struct gw_ledger_facts f;
	struct gw_text error;
	struct gw_rd rest;
	size_t n = 0;

	gw_rd_init(&rest, h->ledger.p, h->ledger.n);
	(void)gw_rd_u8(&rest);
	for (struct gw_rd at = rest; n < most && gw_ledger_unpack(&rest, h->run, &f, &error); at = rest, n++) {
		v[n] = (struct gw_claim){
			.version = f.version, .published_ns = f.published_ns, .host = index, .entry = at};
		memcpy(v[n].run, f.run, sizeof f.run);
	}
	return drop_repeats(v, n);
}

/* The first version of so many claims. An asker that knows it only by a skip or a later anchor takes it for younger
 * than it is, so a majority may make it older. */
static struct gw_claimed weigh(const struct jury *j, const struct gw_claim *v, size_t left)
{
	struct gw_claimed it = {.claims = v};
	const struct gw_claim *own = NULL;

	for (; it.n < left && !by_version(v, &v[it.n]); it.n++)
		if (v[it.n].host == j->asker)
			own = &v[it.n];
	it.believed = own && own->published_ns <= v[it.n / 2].published_ns ? own : &v[it.n / 2];
	it.sure = own || it.n > j->tellers / 2;
	return it;
}

/* The head's run comes first. Others go by the publisher's clock, but a run by its numbers where that was set back. */
static void list_versions(struct gw_claims *c, const struct jury *j, size_t count)
{
	struct gw_claimed it;
	uint64_t floor_ns = 0;

	for (const struct gw_claim *v = c->all, *end = v + count; v < end; v += it.n) {
		int of_head = gw_ledger_is_same_run(v->run, j->head->run);

		if (v > c->all && !gw_ledger_is_same_run(v->run, v[-1].run))
			floor_ns = 0;
		it = weigh(j, v, (size_t)(end - v));
		it.sure |= of_head && v->version == j->head->newest;
		it.order_ns =
			of_head ? UINT64_MAX : gw_max_u64(floor_ns, gw_min_u64(it.believed->published_ns, INT64_MAX));
		if (it.sure)
			floor_ns = it.order_ns;
		if (it.sure || !of_head || v->version < j->head->newest)
			c->versions[c->n++] = it;
	}
}

int gw_claims_weigh(struct gw_claims *c, const struct gw_report *r, const struct gw_r_host_status *hosts, size_t n)
{
	size_t last = gw_report_last(r->last, n), count = 0;
	struct jury j = {.head = &r->policy};

	*c = (struct gw_claims){calloc(n * last + 1, sizeof *c->all), calloc(n * last + 1, sizeof *c->versions), 0};
	if (!c->all || !c->versions)
		return GW_ENOMEM;
	for (size_t i = 0, told; i < n; i++, count += told) {
		told = read_host(&hosts[i], i, last, c->all + count);
		j.tellers += told != 0;
		if (!memcmp(hosts[i].identity, r->records->identity, sizeof hosts->identity))
			j.asker = i;
	}
	qsort(c->all, count, sizeof *c->all, by_version_and_time);
	list_versions(c, &j, count);
	qsort(c->versions, c->n, sizeof *c->versions, sure_first);
	c->n = gw_min_u64(c->n, last);
	qsort(c->versions, c->n, sizeof *c->versions, newest_first);
	return 0;
}

const struct gw_claimed *gw_claims_find(const struct gw_claims *c, const struct gw_claim *version)
{
	for (size_t i = 0; i < c->n; i++)
		if (!by_version(c->versions[i].claims, version))
			return &c->versions[i];
	return NULL;
}

void gw_claims_free(struct gw_claims *c)
{
	free(c->versions);
	free(c->all);
}
