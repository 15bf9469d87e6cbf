/* What this host notes of the events that pass: traffic, the ledger's first steps, and since when nothing moves. */
#include <stdio.h>

#include "base/num.h"
#include "node/inner.h"

enum { STEADY_VERSIONS = 8 };

/* --- traffic --- */

struct gw_node_traffic gw_node_traffic(const struct gw_node *n, uint32_t region)
{
	return region < GW_REGIONS_MAX ? n->traffic[region] : (struct gw_node_traffic){0, 0};
}

struct gw_node_traffic gw_node_border(const struct gw_node *n)
{
	struct gw_node_traffic sum = {n->mirror_rx_bytes, 0};

	for (uint32_t i = 1; i < gw_mesh_roster(n->mesh)->region_count; i++) {
		sum.rx_bytes += n->traffic[i].rx_bytes;
		sum.tx_bytes += n->traffic[i].tx_bytes;
	}
	return sum;
}

static struct gw_node_traffic *this_second(struct gw_node *n)
{
	uint64_t second = n->now_ns / GW_MESH_SECOND;
	struct gw_second *s = &n->seconds[second % (RATE_SECONDS + 1)];

	if (s->number != second)
		*s = (struct gw_second){.number = second};
	return &s->traffic;
}

/* Of the oldest second as much counts as is left of this one. */
struct gw_node_traffic gw_progress_rates(const struct gw_node *n)
{
	uint64_t second = n->now_ns / GW_MESH_SECOND, left_ms = 1000 - n->now_ns / 1000000 % 1000;
	struct gw_node_traffic sum = {0, 0};

	for (size_t i = 0; i <= RATE_SECONDS; i++) {
		uint64_t age = second - n->seconds[i].number;
		uint64_t ms = age < RATE_SECONDS ? 1000 : age == RATE_SECONDS ? left_ms : 0;

		sum.rx_bytes += n->seconds[i].traffic.rx_bytes * ms / 1000;
		sum.tx_bytes += n->seconds[i].traffic.tx_bytes * ms / 1000;
	}
	return (struct gw_node_traffic){sum.rx_bytes / RATE_SECONDS, sum.tx_bytes / RATE_SECONDS};
}

static struct gw_ledger_entry *entry_of(const struct gw_node *n, const struct gw_manifest *m)
{
	return m && gw_manifest_applies(m) ? gw_ledger_find(&n->ledger, m->run, m->to) : NULL;
}

/* Not a change that is worth writing down by itself. */
static void count_border(struct gw_node *n, struct gw_ledger_entry *e, const struct gw_manifest *m, uint64_t bytes)
{
	for (struct gw_policy_border *b = n->borders; b < n->borders + GW_BOARD_POLICIES_MAX; b++) {
		if (b->policy[0] && strcmp(b->policy, m->policy) != 0)
			continue;
		memcpy(b->policy, m->policy, sizeof b->policy);
		b->bytes += bytes;
		break;
	}
	if (e)
		*(m->created_ns == e->is.published_ns || m->kind == GW_KIND_BRIDGE ? &e->is.border_bytes
										   : &e->is.catch_up_bytes) += bytes;
}

static struct gw_early *early_of(struct gw_node *n, const struct gw_digest *id)
{
	for (size_t i = 0; i < EARLY_OBJECTS; i++)
		if (!memcmp(&n->early[i].object, id, sizeof *id))
			return &n->early[i];
	return NULL;
}

static void crossed(struct gw_node *n, const struct gw_m_block *b)
{
	struct gw_early fresh = {.bytes = b->data.n}, *early;
	const struct gw_manifest *m;

	memcpy(fresh.object.b, b->object, sizeof b->object);
	if ((m = gw_board_manifest(n->board, &fresh.object, NULL)))
		count_border(n, entry_of(n, m), m, b->data.n);
	else if ((early = early_of(n, &fresh.object)))
		early->bytes += b->data.n;
	else
		n->early[n->early_at++ % EARLY_OBJECTS] = fresh;
}

static void received(struct gw_node *n, const struct gw_event *ev)
{
	const struct gw_roster_entry *e = gw_roster_at(gw_mesh_roster(n->mesh), ev->host);
	const struct gw_m_block *b = &ev->msg->u.block;

	if (!e && ev->host != GW_HOST_MIRROR)
		return;
	*(e ? &n->traffic[e->region].rx_bytes : &n->mirror_rx_bytes) += b->data.n;
	this_second(n)->rx_bytes += b->data.n;
	if (!e || e->region)
		crossed(n, b);
}

static void sent(struct gw_node *n, const struct gw_event *ev)
{
	const struct gw_roster_entry *e = gw_roster_at(gw_mesh_roster(n->mesh), ev->host);

	if (!e || ev->err)
		return;
	n->traffic[e->region].tx_bytes += ev->bytes;
	this_second(n)->tx_bytes += ev->bytes;
}

/* --- versions --- */

/* What a start finds in the store is no news. */
static void heard(struct gw_node *n, const struct gw_event *ev)
{
	const struct gw_manifest *m = ev->manifest;
	struct gw_early *early = early_of(n, &m->id);
	int here = ev->host == GW_HOST_SELF;
	struct gw_ledger_entry *e = entry_of(n, m);

	if (here && (!n->publishes[0] || m->created_ns < n->started_wall_ns || (e && m->created_ns >= e->is.published_ns)))
		return;
	e = gw_ledger_open(&n->ledger, m);
	if (early) {
		count_border(n, e, m, early->bytes);
		early->bytes = 0;
	}
	if (e && here)
		e->is.published_here = 1;
	else if (e && !e->is.published_here)
		gw_ledger_reach(&n->ledger, e, GW_LEDGER_HEARD, ev->wall_ns);
}

static void whole(struct gw_node *n, const struct gw_event *ev)
{
	const struct gw_manifest *m = gw_board_manifest(n->board, &ev->object, NULL);
	struct gw_ledger_entry *e = entry_of(n, m);

	gw_activity_whole(n, &ev->object, ev->wall_ns);
	if (!e || !e->is.at_ns[GW_LEDGER_HEARD])
		return;
	if (m->kind == GW_KIND_BRIDGE && !e->is.at_ns[GW_LEDGER_FETCHED]) /* It has taken the anchor's place. */
		e->is.patch_bytes = m->object_bytes;
	gw_ledger_reach(&n->ledger, e, GW_LEDGER_FETCHED, ev->wall_ns);
	n->ledger.changed |= e->is.catch_up_bytes != 0;
}

static void disk_refused(struct gw_node *n, const struct gw_event *ev)
{
	struct gw_ledger_entry *e = entry_of(n, gw_board_manifest(n->board, &ev->object, NULL));
	char text[100];

	if (ev->err != GW_ENOSPACE && ev->err != GW_EIO && ev->err != GW_EACCESS && ev->err != GW_EFILES)
		return;
	n->disk_err = ev->err;
	n->disk_object = ev->object;
	(void)snprintf(text, sizeof text, "pieces cannot be stored: %s", gw_err_text(ev->err));
	if (gw_ledger_fail(&n->ledger, e, text))
		e->news |= GW_LEDGER_UNSTORED;
}

int gw_progress_disk(const struct gw_node *n)
{
	struct gw_swarm_object o;

	return n->disk_err && !gw_swarm_object(n->swarm, &n->disk_object, &o) && o.wanted && !o.whole ? n->disk_err : 0;
}

static void stored(struct gw_node *n, const struct gw_event *ev)
{
	const size_t policy = gw_board_policy_advanced_by(n->board, &ev->object);

	n->disk_err = 0;
	if (policy != SIZE_MAX)
		n->waits[policy].pieces++;
}

void gw_progress_note(struct gw_node *n, const struct gw_event *ev)
{
	if (ev->kind == GW_EV_MSG && ev->msg->type == GW_MSG_block)
		received(n, ev);
	else if (ev->kind == GW_EV_BLOCK_SENT)
		sent(n, ev);
	else if (ev->kind == GW_EV_PIECE_OK)
		stored(n, ev);
	else if (ev->kind == GW_EV_MANIFEST)
		heard(n, ev);
	else if (ev->kind == GW_EV_OBJECT_WHOLE)
		whole(n, ev);
	else if (ev->kind == GW_EV_OBJECT_FAILED)
		disk_refused(n, ev);
	else if (ev->kind == GW_EV_START)
		n->started_wall_ns = ev->wall_ns;
}

/* --- stalls --- */

int gw_progress_fetches(const struct gw_board_policy *p)
{
	return p->head && p->fetched != p->head->newest && p->fetched != gw_head_available(p->head) &&
	       (p->steps || p->no_path);
}

/* A host holds its ground if its lag returns to where it was, clearly shrinks, or has not risen for many versions. */
static void note_lag(struct gw_waits *w, uint64_t served, uint64_t lag)
{
	const int has_shrunk = lag + 2 <= w->high_lag && lag <= w->high_lag - w->high_lag / 4;
	const int is_steady = lag <= w->high_lag && served - w->served_at_high >= gw_max_u64(w->high_lag, STEADY_VERSIONS);

	if (lag <= w->low_lag || has_shrunk || is_steady) {
		w->low_lag = lag;
		w->high_lag = 0;
		w->gains++;
	}
	if (lag > w->high_lag) {
		w->high_lag = lag;
		w->served_at_high = served;
	}
}

struct gw_waits gw_progress_waits(const struct gw_node *n, size_t i, const struct gw_board_policy *p)
{
	const struct gw_r_host_status *said = gw_status_said(n, gw_text_of(p->policy));
	const int is_held = said && said->is_held;
	const int is_busy = said && said->trouble == GW_TROUBLE_ENGINE_BUSY; /* That has a limit of its own. */
	const int has_engine = said && said->ranks && !is_held && !is_busy, serves = has_engine && p->head && p->served <= gw_head_available(p->head);
	const int can_apply = p->fetched != GW_VERSION_NONE && (p->served == GW_VERSION_NONE || p->served < p->fetched);
	const uint64_t lag = serves ? gw_head_available(p->head) - p->served : 0;
	struct gw_waits w = n->waits[i];

	if (!w.catching_up.has_work || memcmp(w.run, p->run, sizeof w.run) != 0)
		w.low_lag = UINT64_MAX;
	memcpy(w.run, p->run, sizeof w.run);
	note_lag(&w, p->served, lag);
	w.fetch_ns = gw_stall_observe(&w.fetching, !is_held && gw_progress_fetches(p), 2 * w.pieces + !p->build_ns, n->now_ns);
	w.fetch_ns -= gw_min_u64(w.fetch_ns, p->build_ns);
	w.apply_ns = gw_stall_observe(&w.applying, has_engine && can_apply, p->served, n->now_ns);
	w.behind_ns = gw_stall_observe(&w.catching_up, lag != 0, w.gains, n->now_ns);
	return w;
}

void gw_progress_look(struct gw_node *n, uint64_t wall_ns)
{
	struct gw_board_policy p;

	for (size_t i = 0; i < gw_board_policy_count(n->board); i++) {
		gw_board_policy(n->board, i, wall_ns, &p);
		n->waits[i] = gw_progress_waits(n, i, &p);
	}
}
