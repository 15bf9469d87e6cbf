#include "daemon/net/relay_health.h"

#include <sodium.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>

#include "daemon/common/env.h"
#include "daemon/net/links.h"
#include "daemon/state/bootstraps.h"
#include "io/zmq/peers.h"
#include "io/zmq/relay.h"

#define LOOK_EVERY GW_MESH_SECOND
#define REFUSAL_LASTS (50 * GW_MESH_SECOND) /* A host that was refused has tried again by then. */

enum { TEXT_BYTES = 1024 };

struct gw_relay_health {
	const struct gw_env *env;
	struct gw_links *links;
	struct gw_bootstraps bootstraps;
	struct gw_timer timer;
	uint64_t looked_ns, carried_bytes;
};

static int is_recent(uint64_t at_ns, uint64_t now_ns)
{
	return at_ns && now_ns < at_ns + REFUSAL_LASTS;
}

static int describe_limit(const struct gw_relay_counts *counts, uint64_t now_ns, char text[TEXT_BYTES])
{
	struct rlimit l;

	if (is_recent(counts->out_of_files_ns, now_ns) && !getrlimit(RLIMIT_NOFILE, &l))
		return snprintf(
			text, TEXT_BYTES,
			"this relay refuses connections, because its limit of %llu open files is too low; raise "
			"the hard limit (LimitNOFILE, or ulimit -Hn), and restart it",
			(unsigned long long)l.rlim_cur);
	if (is_recent(counts->member_full_ns, now_ns))
		return snprintf(
			text, TEXT_BYTES,
			"this relay refuses connections, because one host has reached the limit of %d; give the "
			"trainer's host an address that others can reach",
			GW_RELAY_ENDS_EACH_MAX);
	return 0;
}

/* A relay that is down has its own line in health. One that left in order is missed only by a host without an address.
 */
static int may_be_cut_off(const struct gw_roster *roster)
{
	int is_any_missing = 0, needs_relay = !gw_roster_at(roster, GW_HOST_SELF)->record->dial;

	for (gw_host host = 1; host < roster->n; host++) {
		const struct gw_roster_entry *e = gw_roster_at(roster, host);

		if (!e || e->out || e->state == GW_MEMBER_LEFT)
			continue;
		if (e->record->dial & GW_DIAL_RELAY)
			needs_relay = 1;
		else
			is_any_missing |= e->state != GW_MEMBER_ALIVE;
	}
	return is_any_missing && needs_relay;
}

/* Relays that do not answer are no trouble to a host that reaches everybody without them. */
static int describe_outage(const struct gw_relay_health *h, const struct gw_roster *roster, char text[TEXT_BYTES])
{
	struct gw_relay_outage outage;

	gw_relay_client_outage(gw_routes_relays(gw_peers_routes(gw_links_peers(h->links))), &outage);
	if (!outage.addresses[0] || (!outage.has_stuck_connections && !may_be_cut_off(roster)))
		return 0;
	return snprintf(text, TEXT_BYTES, "no relay answers at %s, so hosts behind it are cut off", outage.addresses);
}

/* After `godwit up --via`, nobody can reach the trainer's host until one of the relays in network.bootstrap has
 * started. */
static int describe_unstarted(const struct gw_relay_health *h, const struct gw_roster *roster, char text[TEXT_BYTES])
{
	const struct gw_config *cfg = h->env->cfg;

	if (!cfg->publish_policy[0] || gw_roster_at(roster, GW_HOST_SELF)->record->dial || roster->in > 1)
		return 0;
	for (const struct gw_bootstrap *b = h->bootstraps.v; b < h->bootstraps.v + h->bootstraps.count; b++)
		if (strstr(cfg->network_bootstrap, b->address) && !sodium_is_zero(b->curve, sizeof b->curve) &&
		    !gw_roster_find_curve(roster, b->curve))
			return snprintf(
				text, TEXT_BYTES,
				"no relay answers at %.127s yet, so no host can reach this one; start it there with "
				"`godwit up --relay`",
				b->address);
	return 0;
}

static void look(void *ctx)
{
	struct gw_relay_health *h = ctx;
	const struct gw_roster *roster = gw_mesh_roster(gw_node_mesh(h->env->node));
	const struct gw_relay_counts *counts = gw_links_relay_counts(h->links);
	const uint64_t now_ns = gw_loop_now_ns(h->env->loop), bytes = counts->carried_bytes;
	char text[TEXT_BYTES] = "";

	if (!describe_limit(counts, now_ns, text) && !describe_outage(h, roster, text))
		(void)describe_unstarted(h, roster, text);
	gw_node_report_trouble(h->env->node, GW_TROUBLE_RELAY, text);
	gw_node_report_relayed(h->env->node, bytes,
			       (bytes - h->carried_bytes) * 1000 / ((now_ns - h->looked_ns) / 1000000 + 1));
	h->carried_bytes = bytes;
	h->looked_ns = now_ns;
	(void)gw_timer_set(h->env->loop, &h->timer, now_ns + LOOK_EVERY);
}

int gw_relay_health_new(struct gw_relay_health **out, const struct gw_env *env, struct gw_links *links)
{
	struct gw_relay_health *h = calloc(1, sizeof *h);

	if (!h)
		return GW_ENOMEM;
	h->env = env;
	h->links = links;
	h->timer = (struct gw_timer){.fire = look, .ctx = h};
	gw_bootstraps_load(&h->bootstraps, env->fs, env->cfg);
	*out = h;
	return gw_timer_set(env->loop, &h->timer, 0);
}

void gw_relay_health_free(struct gw_relay_health *h)
{
	if (h)
		gw_timer_stop(h->env->loop, &h->timer);
	free(h);
}
