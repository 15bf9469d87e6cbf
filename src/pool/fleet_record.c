/* The table's copy in the slot "fleet" (proto/POOL.md, "Restarts"). Its times count from the moment of writing. */
#include <string.h>

#include "base/num.h"
#include "pool/fleet_inside.h"

#define FRESH_NS                                                                                                       \
	(1800 * SECOND_NS) /* After a longer stop, the scalers have ended their islands, and the job is over. */

enum { FORMAT = 1, NO_CLUSTER = 255, ROW_BYTES_MAX = 256, NODES_MAX_BYTES = 16 * 1024 };
enum { HAS_SERVED = 1, HAS_PRECISION = 2, IS_ADOPTED = 4, IS_OUTSIDER = 8, IS_EXPIRING = 16, IS_RELEASED = 32 };
enum { IS_REACHED = 1, IS_FOREIGN = 2, IS_LEFT_OUT = 4 };

/* --- writing --- */

static void write_name(struct gw_wr *w, const char *name)
{
	gw_wr_u8(w, (uint8_t)strlen(name));
	gw_wr_bytes(w, name, strlen(name));
}

/* 0 stays 0, and a time that has passed becomes 1. */
static void write_time(const struct gw_fleet *f, struct gw_wr *w, uint64_t at_ns)
{
	gw_wr_u64(w, at_ns ? gw_max_u64(at_ns, f->now_ns + 1) - f->now_ns : 0);
}

static void write_cluster_index(const struct gw_fleet *f, struct gw_wr *w, const struct gw_fleet_cluster *c)
{
	uint32_t i = 0;

	while (i < f->cluster_n && f->clusters[i] != c)
		i++;
	gw_wr_u8(w, (uint8_t)(i < f->cluster_n ? i : NO_CLUSTER));
}

static void write_cluster(const struct gw_fleet *f, struct gw_wr *w, const struct gw_fleet_cluster *c)
{
	write_name(w, c->share.name);
	gw_wr_u8(w, (uint8_t)((c->asked_ns != 0) | (c->listed_ns != 0) << 1 | (c->has_own_islands != 0) << 2));
	gw_wr_u32(w, c->share.max);
	gw_wr_u32(w, c->share.order);
	gw_wr_u32(w, c->replicas);
	gw_wr_u32(w, c->strikes);
	gw_wr_u64(w, c->queue_ns);
	gw_wr_u64(w, c->boot_ns);
	for (const struct gw_fleet_node *node = c->nodes; node < c->nodes + c->node_n && w->n < NODES_MAX_BYTES;
	     node++) {
		write_name(w, node->name);
		gw_wr_u32(w, node->failures);
		write_time(f, w, node->avoided_until_ns);
	}
	write_name(w, "");
}

static void write_hold(const struct gw_fleet *f, struct gw_wr *w, const struct gw_fleet_hold *h)
{
	gw_wr_u32(w, h->id);
	gw_wr_u32(w, h->islands);
	gw_wr_u32(w, h->failures);
	gw_wr_bytes(w, h->run, sizeof h->run);
	gw_wr_u64(w, h->version);
	gw_wr_u8(w, (uint8_t)h->precision);
	gw_wr_u8(w, (h->is_reached ? IS_REACHED : 0) | (h->is_foreign ? IS_FOREIGN : 0) |
			    (h->is_left_out ? IS_LEFT_OUT : 0));
	write_cluster_index(f, w, h->cluster);
	write_time(f, w, h->until_ns);
}

static void write_island(const struct gw_fleet *f, struct gw_wr *w, const struct gw_fleet_island *island)
{
	write_name(w, island->name);
	write_name(w, island->node);
	write_cluster_index(f, w, island->cluster);
	gw_wr_u8(w, (uint8_t)island->job);
	gw_wr_u8(w, (island->has_served ? HAS_SERVED : 0) | (island->has_precision ? HAS_PRECISION : 0) |
			    (island->is_adopted ? IS_ADOPTED : 0) | (island->is_outsider ? IS_OUTSIDER : 0) |
			    (island->is_expiring ? IS_EXPIRING : 0) |
			    (island->departure == GW_DEPARTURE_RELEASED ? IS_RELEASED : 0));
	gw_wr_u8(w, (uint8_t)island->precision);
	gw_wr_bytes(w, island->run, sizeof island->run);
	gw_wr_u64(w, island->version);
	write_time(f, w, island->deadline_ns);
	gw_wr_u64(w, island->life_ns);
	gw_wr_u32(w, island->hold_id);
	gw_wr_u64(w, island->order_serial);
	gw_wr_u64(w, island->has_served ? 0 : f->now_ns - island->progress_ns);
	gw_wr_u32(w, island->strikes);
}

void gw_fleet_encode(const struct gw_fleet *f, struct gw_wr *w)
{
	gw_wr_u8(w, FORMAT);
	gw_wr_u64(w, f->now_ns + f->wall_offset_ns);
	gw_wr_u8(w, f->scaler_ns != 0);
	gw_wr_u32(w, f->demand.wanted);
	gw_wr_u64(w, f->demand.has_timed_start ? (uint64_t)(f->demand.start_s * 1e9) : 0);
	gw_wr_u64(w, f->drain_ns);
	gw_wr_u8(w, f->any_newest != 0);
	gw_wr_bytes(w, f->newest_run, sizeof f->newest_run);
	gw_wr_u64(w, f->newest);
	gw_wr_u8(w, (uint8_t)f->cluster_n);
	for (uint32_t i = 0; i < f->cluster_n; i++)
		write_cluster(f, w, f->clusters[i]);
	gw_wr_u8(w, (uint8_t)f->hold_n);
	for (uint32_t i = 0; i < f->hold_n; i++)
		write_hold(f, w, &f->holds[i]);
	for (uint32_t i = 0; i < f->island_n && w->n + ROW_BYTES_MAX + sizeof f->releases < w->max; i++)
		write_island(f, w, f->islands[i]);
	write_name(w, "");
	for (uint32_t i = 0; i < f->release_n; i++) { /* Release 0.5.0 ignores these. */
		gw_wr_u64(w, f->releases[i].version);
		gw_wr_u64(w, f->releases[i].serial);
	}
}

/* --- reading --- */

struct reader {
	struct gw_fleet *f;
	struct gw_rd *r;
	uint64_t age_ns; /* of the record */
};

/* Returns 0 for an empty name. */
static int read_name(struct gw_rd *r, char name[GW_FLEET_NAME_BYTES])
{
	const size_t n = gw_rd_u8(r);

	memset(name, 0, GW_FLEET_NAME_BYTES);
	if (n < GW_FLEET_NAME_BYTES)
		gw_rd_copy(r, name, n);
	else
		gw_rd_fail(r, GW_EMALFORMED);
	return name[0] != 0;
}

static uint64_t read_time(const struct reader *in)
{
	const uint64_t left_ns = gw_rd_u64(in->r);

	return left_ns ? in->f->now_ns + left_ns - gw_min_u64(left_ns, in->age_ns) : 0;
}

static struct gw_fleet_cluster *read_cluster_index(const struct reader *in)
{
	const uint8_t i = gw_rd_u8(in->r);

	return i < in->f->cluster_n ? in->f->clusters[i] : NULL;
}

static unsigned read_precision(struct gw_rd *r)
{
	const unsigned precision = gw_rd_u8(r);

	if (precision >= GW_FLEET_PRECISIONS_MAX)
		gw_rd_fail(r, GW_EMALFORMED);
	return precision % GW_FLEET_PRECISIONS_MAX;
}

static void read_cluster(const struct reader *in)
{
	char name[GW_FLEET_NAME_BYTES];
	struct gw_fleet_cluster *c = read_name(in->r, name) ? gw_fleet_add_cluster(in->f, name) : NULL;
	const uint8_t flags = gw_rd_u8(in->r);

	if (!c) {
		gw_rd_fail(in->r, GW_EMALFORMED);
		return;
	}
	c->asked_ns = flags & 1 ? in->f->scaler_ns : 0;
	c->listed_ns = flags & 2 ? in->f->now_ns : 0;
	c->has_own_islands = (flags & 4) != 0;
	c->share.max = gw_rd_u32(in->r);
	c->share.order = gw_rd_u32(in->r);
	c->replicas = gw_rd_u32(in->r);
	c->strikes = gw_rd_u32(in->r);
	c->queue_ns = gw_rd_u64(in->r);
	c->boot_ns = gw_rd_u64(in->r);
	while (read_name(in->r, name)) {
		struct gw_fleet_node node = {.failures = gw_rd_u32(in->r)};

		node.avoided_until_ns = read_time(in);
		memcpy(node.name, name, sizeof name);
		if (c->node_n < GW_FLEET_NODES_MAX && node.failures)
			c->nodes[c->node_n++] = node;
	}
}

static void read_hold(const struct reader *in)
{
	struct gw_fleet_hold h = {.id = gw_rd_u32(in->r)};
	uint8_t flags;

	h.islands = h.granted = gw_rd_u32(in->r);
	h.failures = gw_rd_u32(in->r);
	gw_rd_copy(in->r, h.run, sizeof h.run);
	h.version = gw_rd_u64(in->r);
	h.precision = read_precision(in->r);
	flags = gw_rd_u8(in->r);
	h.is_reached = (flags & IS_REACHED) != 0;
	h.is_foreign = (flags & IS_FOREIGN) != 0;
	h.is_left_out = (flags & IS_LEFT_OUT) != 0;
	h.cluster = read_cluster_index(in);
	h.until_ns = read_time(in);
	if (!h.id || in->f->hold_n == GW_ROUTING_HOLDS_MAX || gw_fleet_find_hold(in->f, h.id))
		gw_rd_fail(in->r, GW_EMALFORMED);
	else
		in->f->holds[in->f->hold_n++] = h;
	in->f->hold_ids = (uint32_t)gw_max_u64(in->f->hold_ids, h.id);
}

static void read_island(const struct reader *in, struct gw_fleet_island *island)
{
	const struct gw_fleet_hold *h;
	uint64_t starting_ns;
	uint8_t job, flags;

	(void)read_name(in->r, island->node);
	island->cluster = read_cluster_index(in);
	job = gw_rd_u8(in->r);
	island->job = island->cluster && job <= GW_FLEET_JOB_FAILED ? (enum gw_fleet_job_state)job : GW_FLEET_NO_JOB;
	flags = gw_rd_u8(in->r);
	island->has_served = (flags & HAS_SERVED) != 0;
	island->has_precision = (flags & HAS_PRECISION) != 0;
	island->is_adopted = flags & IS_ADOPTED && island->cluster && gw_fleet_ordinal(island->name) != UINT64_MAX;
	island->is_outsider = (flags & IS_OUTSIDER) != 0;
	island->is_expiring = (flags & IS_EXPIRING) != 0;
	island->departure = flags & IS_RELEASED ? GW_DEPARTURE_RELEASED : GW_DEPARTURE_NONE;
	island->precision = read_precision(in->r);
	gw_rd_copy(in->r, island->run, sizeof island->run);
	island->version = gw_rd_u64(in->r);
	island->deadline_ns = read_time(in);
	island->life_ns = gw_rd_u64(in->r);
	h = gw_fleet_find_hold(in->f, gw_rd_u32(in->r));
	island->hold_id = h && h->precision == island->precision ? h->id : 0;
	island->order_serial = gw_rd_u64(in->r);
	starting_ns = gw_rd_u64(in->r);
	island->progress_ns = in->f->now_ns - gw_min_u64(in->f->now_ns, in->age_ns < FRESH_NS ? starting_ns : 0);
	island->strikes = gw_rd_u32(in->r);
	island->listed_ns = island->job ? in->f->now_ns : 0;
	island->away_ns = in->f->now_ns;
	island->awaited_ns = in->f->now_ns + REDIAL_NS;
}

int gw_fleet_decode(struct gw_fleet *f, struct gw_rd *r)
{
	const uint8_t format = gw_rd_u8(r);
	const uint64_t wall_ns = f->now_ns + f->wall_offset_ns;
	const uint64_t written_ns = gw_rd_u64(r);
	const struct reader in = {f, r, wall_ns - gw_min_u64(wall_ns, written_ns)};
	const int had_scaler = gw_rd_u8(r) && in.age_ns < FRESH_NS;
	const uint32_t wanted = gw_rd_u32(r);
	char name[GW_FLEET_NAME_BYTES];

	if (format != FORMAT || wanted > GW_DEMAND_ISLANDS_MAX)
		return GW_EMALFORMED;
	f->scaler_ns = had_scaler ? f->now_ns : 0;
	gw_demand_restore(&f->demand, had_scaler ? wanted : 0, (double)gw_min_u64(gw_rd_u64(r), 4 * FRESH_NS) / 1e9);
	f->drain_ns = gw_rd_u64(r);
	f->any_newest = gw_rd_u8(r) != 0;
	gw_rd_copy(r, f->newest_run, sizeof f->newest_run);
	f->newest = gw_rd_u64(r);
	for (unsigned n = gw_rd_u8(r); n && !r->err; n--)
		read_cluster(&in);
	for (unsigned n = gw_rd_u8(r); n && !r->err; n--)
		read_hold(&in);
	while (read_name(r, name)) {
		struct gw_fleet_island *island = gw_fleet_add_island(f, name);

		if (!island)
			return GW_ENOMEM;
		read_island(&in, island);
	}
	for (; gw_rd_left(r) && !r->err && f->release_n < GW_FLEET_RELEASES_MAX; f->release_n++) {
		f->releases[f->release_n].version = gw_rd_u64(r);
		f->releases[f->release_n].serial = gw_rd_u64(r);
	}
	gw_routing_set_holds(f->routing, f->holds, f->hold_n);
	gw_fleet_review_scalers(f);
	return r->err ? GW_EMALFORMED : 0;
}
