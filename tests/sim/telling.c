#include "telling.h"

#include <stdio.h>

struct sim *world(uint64_t seed, const char *story, struct sim_config c)
{
	struct sim *s;

	c.seed = seed;
	c.ops = &sim_node_ops;
	if (!c.hosts)
		c.hosts = 21;
	if (!c.regions)
		c.regions = 3;
	if (!c.nic_bytes_per_s)
		c.nic_bytes_per_s = 200u << 20;
	if (!c.border_bytes_per_s)
		c.border_bytes_per_s = 50u << 20;
	s = sim_new(&c);
	s->story = story;
	sim_boot(s);
	sim_trainer_starts(s, TRAINER);
	sim_run(s, 4 * SECOND);
	return s;
}

void served_within(struct sim *s, uint64_t ns)
{
	if (!sim_run_until(s, ns, sim_all_serve_head, NULL))
		return;
	for (int i = 0; i < s->config.hosts; i++) {
		const struct sim_host *h = &s->hosts[i];
		struct gw_swarm_totals t;

		if (!h->running || h->left || !sim_follows(s, i) || h->served == s->head_version)
			continue;
		gw_swarm_totals(gw_node_swarm(sim_node(h)), &t);
		fprintf(stderr, "  host %d (region %d): serves %lld; rx %llu, in flight %llu, banned %u\n", i,
			h->region, (long long)h->served, (unsigned long long)t.rx_bytes,
			(unsigned long long)t.in_flight_bytes, t.banned);
	}
	sim_fail(s, NULL, "version %lld is not served by all after %llu s", (long long)s->head_version,
		 (unsigned long long)(ns / SECOND));
}

uint64_t payload(const struct sim_object *o)
{
	return o->manifest.object_bytes + (o->manifest.table_pieces ? (uint64_t)o->manifest.object_pieces * 32 : 0);
}

/* Where nothing fails, each region takes in a version once. */
void crossed_once(const struct sim *s, const struct sim_object *o)
{
	for (int r = 0; r < s->config.regions; r++) {
		uint64_t most = payload(o) * 105 / 100 + GW_BLOCK_MAX;

		SIM_CHECK(s, NULL, o->border_rx[r] <= (r == s->hosts[TRAINER].region ? 0 : most),
			  "version %llu entered region %d with %llu bytes: %.3f times its payload",
			  (unsigned long long)o->manifest.to, r, (unsigned long long)o->border_rx[r],
			  (double)o->border_rx[r] / (double)payload(o));
	}
}

void crossed_at_most(const struct sim *s, const struct sim_object *o, uint64_t percent)
{
	const uint64_t most = payload(o) * percent / 100 + GW_BLOCK_MAX, given = o->border_tx[s->hosts[TRAINER].region];

	SIM_CHECK(s, NULL, given <= most, "the publisher's region gave %.2f times the payload",
		  (double)given / (double)payload(o));
	for (int r = 0; r < s->config.regions; r++)
		SIM_CHECK(s, NULL, o->border_rx[r] <= most, "region %d took in %.2f times the payload", r,
			  (double)o->border_rx[r] / (double)payload(o));
}

struct sim_object *publish(struct sim *s, uint64_t to, uint32_t pieces)
{
	return sim_publish(s, TRAINER, to ? GW_KIND_TRANSITION : GW_KIND_ANCHOR, to ? to - 1 : 0, to, pieces);
}
