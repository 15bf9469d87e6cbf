#include "report/record.h"

#include <assert.h>

enum { CLOCK_SLACK_NS = 1000000000 };

static const struct {
	const char *code;
	int unhealthy;
	const char *what, *remedy;
} troubles[GW_TROUBLES] = {
#define GW_TROUBLE(name, code, unhealthy, what, remedy) [GW_TROUBLE_##name] = {code, unhealthy, what, remedy},
#include "report/trouble.def"
#undef GW_TROUBLE
};

int gw_trouble_is_unhealthy(enum gw_trouble t)
{
	return t >= GW_TROUBLES || troubles[t].unhealthy;
}

const char *gw_trouble_code(enum gw_trouble t)
{
	return t && t < GW_TROUBLES ? troubles[t].code : "";
}

const char *gw_trouble_what(enum gw_trouble t)
{
	assert(t && t < GW_TROUBLES);
	return troubles[t].what;
}

const char *gw_trouble_remedy(enum gw_trouble t)
{
	assert(t && t < GW_TROUBLES);
	return troubles[t].remedy;
}

int gw_text_order(struct gw_text a, struct gw_text b)
{
	int c = a.n && b.n ? memcmp(a.p, b.p, a.n < b.n ? a.n : b.n) : 0;

	return c ? c : (a.n > b.n) - (a.n < b.n);
}

void gw_text_pack(struct gw_wr *w, struct gw_text t)
{
	gw_wr_varint(w, t.n);
	gw_wr_bytes(w, t.p, t.n);
}

struct gw_text gw_text_unpack(struct gw_rd *r)
{
	size_t n = (size_t)gw_rd_varint(r);
	const uint8_t *p = gw_rd_bytes(r, n);

	return p ? (struct gw_text){(const char *)p, n} : gw_text_of("");
}

int gw_record_answered(const struct gw_r_host_status *r)
{
	return r->state != GW_HOST_UNREACHABLE && r->state != GW_HOST_SUSPECT;
}

/* A later release may name a trouble that this one does not know. */
enum gw_trouble gw_record_trouble(const struct gw_r_host_status *h)
{
	const bool is_starting = h->trouble == GW_TROUBLE_ENGINE_SILENT &&
				 !gw_text_order(h->last_error, gw_text_of(GW_ENGINE_STARTING_TEXT));

	/* These notes have no code of their own in a record. */
	if (is_starting)
		return GW_TROUBLE_NO_ENGINE;
	if (h->trouble == GW_TROUBLE_RELOADS && h->notice.n)
		return GW_TROUBLE_ENGINE_FALLBACK;
	if (h->trouble)
		return h->trouble < GW_TROUBLES ? (enum gw_trouble)h->trouble : GW_TROUBLE_OTHER;
	if (!gw_record_answered(h))
		return GW_TROUBLE_DOWN;
	if (h->state == GW_HOST_POISONED || h->state == GW_HOST_STALE)
		return h->state == GW_HOST_STALE ? GW_TROUBLE_STALE : GW_TROUBLE_POISONED;
	if (h->last_error.n)
		return GW_TROUBLE_OTHER;
	if (h->clock_ahead_ns > CLOCK_SLACK_NS || h->clock_ahead_ns < -CLOCK_SLACK_NS)
		return GW_TROUBLE_CLOCK;
	return GW_TROUBLE_NONE;
}

/* Records have no state for this. */
int gw_record_is_stalled(const struct gw_r_host_status *h)
{
	return h->trouble == GW_TROUBLE_NOT_APPLIED || h->trouble == GW_TROUBLE_NOT_FETCHED ||
	       h->trouble == GW_TROUBLE_NO_PATH;
}

enum gw_trouble gw_record_obstacle(const struct gw_r_host_status *h)
{
	const enum gw_trouble t = gw_record_trouble(h);

	switch (t) {
	case GW_TROUBLE_POISONED:
	case GW_TROUBLE_DISK:
	case GW_TROUBLE_CONTRADICTED:
	case GW_TROUBLE_FAILED:
	case GW_TROUBLE_FILE_SYSTEM:
	case GW_TROUBLE_WRONG_CHAIN:
	case GW_TROUBLE_ENGINE_FAILED:
	case GW_TROUBLE_PRECISION_DROPPED:
	case GW_TROUBLE_STALE:
		return t;
	default:
		return gw_trouble_is_engine_down(t) || gw_record_is_stalled(h) ? t : GW_TROUBLE_NONE;
	}
}

/* A version may be published while the question is on its way. */
int64_t gw_record_lag(const struct gw_r_host_status *h, int64_t head)
{
	return h->served < 0 || head < 0 ? -1 : h->served > head ? 0 : head - h->served;
}

int gw_record_is_engine_down(const struct gw_r_host_status *h)
{
	return gw_trouble_is_engine_down((enum gw_trouble)h->trouble);
}

/* A held host sets `draining` too, for the sake of `wait`. */
int gw_record_is_drained(const struct gw_r_host_status *h)
{
	return h->draining && (!h->is_held || h->trouble == GW_TROUBLE_DRAINING);
}

void gw_record_copy_pool(struct gw_r_host_status *to, const struct gw_r_host_status *from)
{
	to->has_pool = 1;
	to->pool_waiting = from->pool_waiting;
	to->pool_in_flight = from->pool_in_flight;
	to->pool_islands = from->pool_islands;
	to->pool_ready_islands = from->pool_ready_islands;
	to->pool_wanted_islands = from->pool_wanted_islands;
	to->pool_demand_reason = from->pool_demand_reason;
	to->pool_paused = from->pool_paused;
	to->pool_rollout_bytes = from->pool_rollout_bytes;
	to->pool_wire_bytes = from->pool_wire_bytes;
	to->pool_table = from->pool_table;
	to->pool_waits = from->pool_waits;
}

void gw_record_drop_policy(struct gw_r_host_status *h)
{
	if (h->trouble != GW_TROUBLE_CLONED && h->trouble != GW_TROUBLE_CRASHED)
		h->last_error.n = h->trouble = 0;
	h->policy.n = h->island.n = h->engine.n = h->adapters.n = h->notice.n = 0;
	h->bytes_in_place = h->bytes_by_loader = h->bytes_unverified = h->bytes_unused = 0;
	h->done_bytes = h->total_bytes = h->done_bytes_per_s = h->activity = 0;
	h->head = h->served = h->staged = h->fetched = -1;
	h->last_apply_ns = h->last_pause_ns = h->last_lost_ns = h->ranks = h->for_engines = h->has_pool = 0;
	h->abandoned = h->loads_adapters = h->publishes = h->prospect = 0;
	h->run_name.n = h->converts_to.n = h->pool_table.n = h->pool_waits.n = 0;
	h->state = GW_HOST_IDLE;
}

size_t gw_record_extra(const struct gw_r_host_status *r)
{
	return r->name.n + r->region.n + r->island.n + r->policy.n + r->engine.n + r->last_error.n + r->release.n +
	       r->flows.n + r->adapters.n + r->ledger.n + r->notice.n + r->crash_cause.n + r->pool_demand_reason.n +
	       r->run_name.n + r->converts_to.n + r->pool_table.n + r->pool_waits.n;
}

static void *put(uint8_t **at, const void *p, size_t n)
{
	if (n)
		memcpy(*at, p, n);
	*at += n;
	return *at - n;
}

void gw_record_move(struct gw_r_host_status *r, void *room)
{
	struct gw_text *texts[] = {&r->name,   &r->region,     &r->island, &r->policy, &r->pool_demand_reason,
				   &r->engine, &r->last_error, &r->release, &r->notice, &r->crash_cause,
				   &r->run_name, &r->converts_to};
	struct gw_bytes *lists[] = {&r->flows, &r->adapters, &r->ledger, &r->pool_table, &r->pool_waits};
	uint8_t *at = room;

	for (size_t i = 0; i < sizeof texts / sizeof *texts; i++)
		texts[i]->p = put(&at, texts[i]->p, texts[i]->n);
	for (size_t i = 0; i < sizeof lists / sizeof *lists; i++)
		lists[i]->p = put(&at, lists[i]->p, lists[i]->n);
}
