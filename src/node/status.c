/* What this host says about itself. */
#include "config.h"

#include <stdlib.h>

#include "node/inner.h"
#include "report/exits.h"

enum { NAME_MAX_BYTES = 64, FLOW_MAX_BYTES = 1 + GW_MEMBER_TEXT_MAX + 10 };

int gw_status_keep(struct gw_kept_status **list, const struct gw_r_host_status *r)
{
	struct gw_kept_status *k = malloc(sizeof *k + gw_record_extra(r));

	if (!k)
		return GW_ENOMEM;
	*k = (struct gw_kept_status){*list, *r};
	gw_record_move(&k->r, k + 1);
	*list = k;
	return 0;
}

void gw_status_free(struct gw_kept_status *list)
{
	for (struct gw_kept_status *next; list; list = next) {
		next = list->next;
		free(list);
	}
}

int gw_status_copy(struct gw_r_host_status *to, const struct gw_r_host_status *r, struct gw_arena *a)
{
	void *room = gw_arena_alloc(a, gw_record_extra(r));

	if (!room)
		return GW_ENOMEM;
	*to = *r;
	gw_record_move(to, room);
	return 0;
}

void gw_status_name(struct gw_r_host_status *r, const struct gw_member_record *m)
{
	memcpy(r->identity, m->identity, sizeof r->identity);
	r->name = gw_text_of(m->name);
	r->region = gw_text_of(m->region);
	r->island = gw_text_of(m->island);
}

/* --- what the owner reports --- */

static size_t report_of(const struct gw_node *n, struct gw_text policy)
{
	size_t i = 0;

	while (i < n->report_count && gw_text_order(n->reports[i]->r.policy, policy))
		i++;
	return i;
}

const struct gw_r_host_status *gw_status_said(const struct gw_node *n, struct gw_text policy)
{
	size_t i = report_of(n, policy);

	return i < n->report_count ? &n->reports[i]->r : NULL;
}

int gw_node_report(struct gw_node *n, const struct gw_r_host_status *status)
{
	struct gw_kept_status *k = NULL;
	size_t i = report_of(n, status->policy);

	if (i == GW_NODE_POLICIES_MAX || status->policy.n > NAME_MAX_BYTES || status->engine.n > NAME_MAX_BYTES ||
	    status->last_error.n > GW_RECORD_ERROR_MAX || status->adapters.n > GW_RECORD_ADAPTERS_MAX ||
	    status->notice.n > GW_RECORD_NOTICE_MAX)
		return GW_ELIMIT;
	if (gw_status_keep(&k, status))
		return GW_ENOMEM;
	n->report_count += i == n->report_count;
	free(n->reports[i]);
	n->reports[i] = k;
	return 0;
}

/* Without memory, the previous counts stay. */
void gw_node_report_pool(struct gw_node *n, const struct gw_r_host_status *status)
{
	if (gw_status_keep(&n->pool, status))
		return;
	gw_status_free(n->pool->next);
	n->pool->next = NULL;
}

void gw_node_report_disk(struct gw_node *n, int err)
{
	n->state_err = err;
}

void gw_node_report_exits(struct gw_node *n, const struct gw_exits *exits)
{
	n->exits = exits;
}

void gw_node_report_relayed(struct gw_node *n, uint64_t bytes, uint64_t bytes_per_s)
{
	n->relayed_bytes = bytes;
	n->relayed_bytes_per_s = bytes_per_s;
}

/* --- a record --- */

static uint8_t state_of(const struct gw_r_host_status *r, const struct gw_board_policy *p)
{
	if (r->state == GW_HOST_POISONED || r->state == GW_HOST_SEEDING || r->state == GW_HOST_WAITING)
		return r->state;
	if (!p->head)
		return GW_HOST_IDLE;
	if (r->served == r->head || p->served == p->head->newest || r->is_held)
		return p->stale ? GW_HOST_STALE : GW_HOST_SERVING;
	if (r->fetched == r->head && (r->served >= 0 || r->ranks))
		return GW_HOST_STAGING;
	if (gw_progress_fetches(p) || r->served >= 0)
		return GW_HOST_FETCHING;
	return p->stale ? GW_HOST_STALE : GW_HOST_IDLE;
}

static void fill_host(const struct gw_node *n, struct gw_r_host_status *r)
{
	struct gw_node_traffic border = gw_node_border(n), own = gw_node_traffic(n, 0), rates = gw_progress_rates(n);

	border.rx_bytes += n->relayed_bytes;
	border.tx_bytes += n->relayed_bytes;
	gw_status_name(r, gw_node_self(n));
	r->release = gw_text_of(PACKAGE_VERSION);
	r->counts_bytes = 1;
	r->rx_bytes = own.rx_bytes + border.rx_bytes;
	r->tx_bytes = own.tx_bytes + border.tx_bytes;
	r->border_rx_bytes = border.rx_bytes;
	r->border_tx_bytes = border.tx_bytes;
	r->rx_bytes_per_s = rates.rx_bytes + n->relayed_bytes_per_s;
	r->tx_bytes_per_s = rates.tx_bytes + n->relayed_bytes_per_s;
	r->started_ns = n->started_wall_ns;
	for (const struct gw_policy_border *b = n->borders; b < n->borders + GW_BOARD_POLICIES_MAX; b++)
		if (!gw_text_order(gw_text_of(b->policy), r->policy))
			r->policy_border_bytes = b->bytes;
	if (n->exits)
		gw_exits_summarise(n->exits, r);
}

static int has_pool_for(const struct gw_node *n, struct gw_text policy)
{
	return n->pool && !gw_text_order(n->pool->r.policy, policy);
}

static void fill_roles(const struct gw_node *n, struct gw_r_host_status *r)
{
	if (has_pool_for(n, r->policy))
		gw_record_copy_pool(r, &n->pool->r);
	for (size_t i = 0; i < n->publisher_count; i++) {
		if (gw_text_order(gw_text_of(n->publishers[i].policy), r->policy))
			continue;
		r->publishes = 1;
		r->abandoned = n->publishers[i].abandoned;
		r->run_name = gw_text_of(n->publishers[i].run_name);
	}
}

/* GW_VERSION_NONE is -1. */
static void fill_policy(const struct gw_node *n, struct gw_r_host_status *r, char words[GW_RECORD_ERROR_MAX + 1])
{
	struct gw_board_policy p;

	for (size_t i = 0; i < gw_board_policy_count(n->board); i++) {
		gw_board_policy(n->board, i, r->wall_ns, &p);
		if (gw_text_order(gw_text_of(p.policy), r->policy))
			continue;
		memcpy(r->run, p.run, sizeof r->run);
		r->head = p.head ? (int64_t)gw_head_available(p.head) : -1;
		r->served = (int64_t)p.served;
		r->fetched = (int64_t)p.fetched;
		r->draining |= r->is_held && r->served != r->head; /* No release of `wait` waits for such a host. */
		r->state = state_of(r, &p);
		gw_activity_find(n, i, &p, r);
		gw_trouble_find(n, i, &p, r, words);
		return;
	}
	p = (struct gw_board_policy){.run = r->run, .fetched = GW_VERSION_NONE, .contradicted = GW_VERSION_NONE};
	p.policy = "";
	r->head = r->served = r->fetched = -1;
	r->state = state_of(r, &p);
	gw_trouble_find(n, 0, &p, r, words);
}

static void pack_flow(struct gw_wr *w, const char *from, uint64_t bytes)
{
	if (!bytes || w->max - w->n < FLOW_MAX_BYTES)
		return;
	gw_text_pack(w, gw_text_of(from));
	gw_wr_varint(w, bytes);
}

/* Copies r with its packed lists. */
static int with_lists(const struct gw_node *n, const struct gw_m_status_gather *q, struct gw_r_host_status *r,
		      struct gw_arena *a, struct gw_r_host_status *out)
{
	const struct gw_roster *roster = gw_mesh_roster(n->mesh);
	struct gw_wr flows, ledger;
	int err;

	gw_wr_init(&flows, q->last ? 0 : GW_RECORD_FLOWS_MAX);
	gw_wr_init(&ledger, GW_RECORD_LEDGER_MAX);
	pack_flow(&flows, "(mirror)", n->mirror_rx_bytes);
	for (uint32_t i = 1; i < roster->region_count; i++)
		pack_flow(&flows, gw_roster_region_name(roster, i), n->traffic[i].rx_bytes);
	if (q->last) { /* in place of the other lists */
		gw_ledger_pack(&n->ledger, q, r->run, &ledger);
		r->adapters.n = r->pool_table.n = r->pool_waits.n = 0;
	}
	r->flows = (struct gw_bytes){flows.p, flows.n};
	r->ledger = (struct gw_bytes){ledger.p, ledger.n};
	err = flows.err || ledger.err ? GW_ENOMEM : gw_status_copy(out, r, a);
	gw_wr_free(&flows);
	gw_wr_free(&ledger);
	return err;
}

/* Those that the owner reports come first: they matter most where not all fit. At least one, if without a name. */
static size_t policies_of(const struct gw_node *n, struct gw_text v[GW_NODE_POLICIES_MAX])
{
	struct gw_board_policy p;
	size_t count;

	for (count = 0; count < n->report_count; count++)
		v[count] = n->reports[count]->r.policy;
	if (n->pool && !gw_status_said(n, n->pool->r.policy) && count < GW_NODE_POLICIES_MAX)
		v[count++] = n->pool->r.policy;
	for (size_t i = 0; i < gw_board_policy_count(n->board) && count < GW_NODE_POLICIES_MAX; i++) {
		gw_board_policy(n->board, i, 0, &p);
		if (!gw_status_said(n, gw_text_of(p.policy)) && !has_pool_for(n, gw_text_of(p.policy)))
			v[count++] = gw_text_of(p.policy);
	}
	return count ? count : 1;
}

size_t gw_status_answer(const struct gw_node *n, const struct gw_m_status_gather *q, uint64_t wall_ns,
			struct gw_arena *a, struct gw_r_host_status out[GW_NODE_POLICIES_MAX])
{
	struct gw_text policies[GW_NODE_POLICIES_MAX] = {q->policy};
	size_t count = q->policy.n ? 1 : policies_of(n, policies), made = 0;

	for (size_t i = 0; i < count; i++) {
		const struct gw_r_host_status *said = gw_status_said(n, policies[i]);
		struct gw_r_host_status r =
			said ? *said : (struct gw_r_host_status){.policy = policies[i], .staged = -1};
		char words[GW_RECORD_ERROR_MAX + 1];

		r.wall_ns = wall_ns;
		fill_host(n, &r);
		fill_roles(n, &r);
		fill_policy(n, &r, words);
		made += !with_lists(n, q, &r, a, &out[made]);
	}
	return made;
}

size_t gw_node_status(const struct gw_node *n, uint64_t wall_ns, struct gw_arena *a,
		      struct gw_r_host_status out[GW_NODE_POLICIES_MAX])
{
	static const struct gw_m_status_gather all;

	return gw_status_answer(n, &all, wall_ns, a, out);
}
