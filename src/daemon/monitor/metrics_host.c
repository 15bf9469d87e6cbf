#include "daemon/monitor/metrics_host.h"

#include <config.h>
#include <stdio.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

#include "base/num.h"
#include "daemon/common/bounded.h"
#include "daemon/common/disk_usage.h"
#include "daemon/monitor/monitored.h"
#include "daemon/publish/publishers.h"
#include "daemon/state/identity.h"
#include "daemon/pool/island_pool.h"
#include "daemon/gate/gates.h"
#include "daemon/rollout/island.h"
#include "daemon/net/links.h"
#include "daemon/rollout/service.h"
#include "daemon/common/tally.h"
#include "io/os/clock.h"
#include "io/os/process/log_queue.h"
#include "io/zmq/peers.h"

#define SECOND 1000000000ull

enum { REGIONS_NAMED = 64 };

static void plain(struct gw_scrape *s, enum gw_metric m, uint64_t value)
{
	gw_scrape_u64(s, m, GW_NO_LABELS, value);
}

static void process(struct gw_fs *fs, struct gw_scrape *s)
{
	char text[24] = ""; /* read whole or not at all: its first two numbers fit, and all seven are longer */
	struct gw_file *statm;
	unsigned long pages;
	struct timespec t;

	plain(s, GW_M_godwit_log_dropped_lines_total, gw_log_queue_dropped());
	if (!clock_gettime(CLOCK_PROCESS_CPUTIME_ID, &t))
		gw_scrape_real(s, GW_M_process_cpu_seconds_total, GW_NO_LABELS,
			       (double)t.tv_sec + (double)t.tv_nsec / 1e9);
	if (gw_fs_open(fs, "/proc/self/statm", GW_OPEN_READ, &statm))
		return;
	if (!gw_fs_pread(fs, statm, text, sizeof text - 1, 0) && sscanf(text, "%*u %lu", &pages) == 1)
		plain(s, GW_M_process_resident_memory_bytes, pages * (uint64_t)sysconf(_SC_PAGESIZE));
	gw_fs_close(fs, statm);
}

struct disk_size {
	const char *path;
	struct gw_file_system_size size;
};

static int measure_disk(void *arg, struct gw_diag *why)
{
	struct disk_size *d = arg;

	(void)why;
	d->size = gw_measure_file_system(d->path);
	return d->size.has_failed ? GW_EIO : 0;
}

static void disk(const struct gw_monitored *host, struct gw_scrape *s)
{
	struct disk_size d = {.path = host->env->cfg->host_state};

	plain(s, GW_M_godwit_store_bytes, gw_store_bytes(host->env->store));
	plain(s, GW_M_godwit_store_objects, gw_store_count(host->env->store));
	if (gw_bounded_call(measure_disk, &d, sizeof d, NULL))
		return;
	plain(s, GW_M_godwit_disk_size_bytes, d.size.size_bytes);
	plain(s, GW_M_godwit_disk_available_bytes, d.size.size_bytes ? d.size.free_bytes : 0);
}

/* --- trust --- */

static uint64_t signs_until_ns(const struct gw_root *root, const char *policy, const uint8_t pk[32])
{
	uint64_t until_ns = 0;

	for (const struct gw_root_release *r = root->releases; r < root->releases + root->release_count; r++)
		if (!strcmp(r->policy, policy) && !memcmp(r->pk, pk, sizeof r->pk))
			until_ns = gw_max_u64(until_ns, r->until_ns);
	return until_ns;
}

static void trust(const struct gw_monitored *host, struct gw_scrape *s)
{
	const struct gw_root *root = gw_notices_root(host->identity->notices);

	plain(s, GW_M_godwit_root_version, root->version);
	plain(s, GW_M_godwit_root_expiry_timestamp_seconds, root->expires_ns / SECOND);
	plain(s, GW_M_godwit_certificate_expiry_timestamp_seconds, host->identity->member.expires_ns / SECOND);
	for (uint32_t i = 0; i < host->publishers->count; i++) {
		const char *policy = gw_publisher_policy(host->publishers->v[i]);

		gw_scrape_u64(s, GW_M_godwit_release_key_expiry_timestamp_seconds, GW_LABELS(policy),
			      signs_until_ns(root, policy, host->publishers->release->signer.pk) / SECOND);
	}
}

/* --- the mesh --- */

static void members(const struct gw_roster *roster, struct gw_scrape *s)
{
	static const char *const states[GW_MEMBER_STATES] = {"alive", "suspect", "dead", "left"};
	uint64_t n[GW_MEMBER_STATES] = {0};

	for (gw_host h = 0; h < roster->n; h++) {
		const struct gw_roster_entry *e = gw_roster_at(roster, h);

		if (e && !e->out)
			n[e->state]++;
	}
	for (size_t i = 0; i < GW_MEMBER_STATES; i++)
		gw_scrape_u64(s, GW_M_godwit_members, GW_LABELS(states[i]), n[i]);
}

static void lanes(struct gw_links *links, struct gw_scrape *s)
{
	struct gw_peers_counts n;

	gw_links_counts(links, &n);
	gw_scrape_u64(s, GW_M_godwit_direct_bytes_total, GW_LABELS("received"), n.direct_bytes_in);
	gw_scrape_u64(s, GW_M_godwit_direct_bytes_total, GW_LABELS("sent"), n.direct_bytes_out);
}

static void peer_bytes(struct gw_scrape *s, const char *region, struct gw_node_traffic t)
{
	gw_scrape_u64(s, GW_M_godwit_peer_bytes_total, GW_LABELS(region, "received"), t.rx_bytes);
	gw_scrape_u64(s, GW_M_godwit_peer_bytes_total, GW_LABELS(region, "sent"), t.tx_bytes);
}

/* Most hosts deal with few regions: the others get no series. */
static void regions(const struct gw_node *node, const struct gw_roster *roster, struct gw_scrape *s)
{
	struct gw_node_traffic others = {0, 0};

	for (uint32_t r = 0; r < roster->region_count; r++) {
		struct gw_node_traffic t = gw_node_traffic(node, r);

		if (r >= REGIONS_NAMED) {
			others.rx_bytes += t.rx_bytes;
			others.tx_bytes += t.tx_bytes;
		} else if (!r || t.rx_bytes || t.tx_bytes) {
			peer_bytes(s, gw_roster_region_name(roster, r), t);
		}
	}
	if (roster->region_count > REGIONS_NAMED)
		peer_bytes(s, "(other)", others);
}

static void mesh(const struct gw_node *node, struct gw_scrape *s)
{
	const struct gw_roster *roster = gw_mesh_roster(gw_node_mesh(node));
	struct gw_node_traffic border = gw_node_border(node);
	struct gw_swarm_totals t;

	members(roster, s);
	plain(s, GW_M_godwit_cloned_members, gw_mesh_clone_count(gw_node_mesh(node)));
	regions(node, roster, s);
	gw_swarm_totals(gw_node_swarm(node), &t);
	gw_scrape_u64(s, GW_M_godwit_border_bytes_total, GW_LABELS("received"), border.rx_bytes);
	gw_scrape_u64(s, GW_M_godwit_border_bytes_total, GW_LABELS("sent"), border.tx_bytes);
	gw_scrape_u64(s, GW_M_godwit_discarded_bytes_total, GW_LABELS("duplicate"), t.duplicate_bytes);
	gw_scrape_u64(s, GW_M_godwit_discarded_bytes_total, GW_LABELS("bad"), t.bad_bytes);
	plain(s, GW_M_godwit_banned_peers, t.banned);
}

/* --- versions --- */

static void version(struct gw_scrape *s, const char *policy, const char *state, uint64_t v)
{
	if (v != GW_VERSION_NONE)
		gw_scrape_u64(s, GW_M_godwit_policy_version, GW_LABELS(policy, state), v);
}

/* What is served has been staged: the series has no gaps between commits. */
static uint64_t staged(struct gw_engines *engines, const struct gw_board_policy *p)
{
	uint64_t v = p->served;

	for (uint32_t i = 0; i < gw_engines_count(engines); i++) {
		struct gw_engine_status st;

		gw_engines_status(engines, i, &st);
		if (st.staged != GW_VERSION_NONE && !memcmp(st.staged_run, p->run, sizeof st.staged_run))
			v = v == GW_VERSION_NONE ? st.staged : gw_max_u64(v, st.staged);
	}
	return v;
}

static void policies(const struct gw_monitored *host, struct gw_scrape *s)
{
	const struct gw_board *board = gw_node_board(host->env->node);

	for (size_t i = 0; i < gw_board_policy_count(board); i++) {
		struct gw_board_policy p;

		gw_board_policy(board, i, gw_clock_wall_ns(), &p);
		if (!p.head)
			continue;
		version(s, p.policy, "seen", p.head->newest);
		version(s, p.policy, "fetched", p.fetched);
		version(s, p.policy, "staged", staged(gw_rollout_engines(host->rollout), &p));
		version(s, p.policy, "served", p.served);
		if (!strcmp(p.policy, host->env->cfg->serve_policy))
			gw_scrape_u64(s, GW_M_godwit_policy_chain_length, GW_LABELS(p.policy), p.steps);
		gw_scrape_u64(s, GW_M_godwit_policy_stale, GW_LABELS(p.policy), p.stale != 0);
		gw_scrape_u64(s, GW_M_godwit_head_expiry_timestamp_seconds, GW_LABELS(p.policy),
			      p.head->expires_ns / SECOND);
	}
}

static void engines(const struct gw_monitored *host, struct gw_scrape *s)
{
	struct gw_service_engines n = gw_service_engines(host->rollout);
	struct gw_weight_bytes bytes = gw_engines_bytes(gw_rollout_engines(host->rollout));
	struct gw_gate *g;

	gw_scrape_u64(s, GW_M_godwit_engines, GW_LABELS("serving"), n.serving);
	gw_scrape_u64(s, GW_M_godwit_engines, GW_LABELS("paused"), n.paused);
	gw_scrape_u64(s, GW_M_godwit_engines, GW_LABELS("waiting"), n.waiting);
	gw_scrape_u64(s, GW_M_godwit_engines, GW_LABELS("poisoned"), n.poisoned);
	plain(s, GW_M_godwit_engine_up, n.serving || n.paused);
	gw_scrape_u64(s, GW_M_godwit_engine_weight_bytes, GW_LABELS("in_place"), bytes.in_place);
	gw_scrape_u64(s, GW_M_godwit_engine_weight_bytes, GW_LABELS("by_loader"), bytes.by_loader);
	gw_scrape_u64(s, GW_M_godwit_engine_weight_bytes, GW_LABELS("unverified"), bytes.unverified);
	for (uint32_t i = 0; (g = gw_gates_at(gw_rollout_gates(host->rollout), i)); i++)
		gw_gate_metrics(g, s, gw_gate_address(g));
}

void gw_metrics_host(const struct gw_monitored *host, struct gw_scrape *s)
{
	const struct gw_member *self = &host->identity->member;

	gw_scrape_u64(s, GW_M_godwit_build_info, GW_LABELS(PACKAGE_VERSION), 1);
	gw_scrape_u64(s, GW_M_godwit_host_info, GW_LABELS(self->name, self->region, self->island), 1);
	plain(s, GW_M_godwit_ready, gw_service_ready(host->rollout, NULL) != 0);
	plain(s, GW_M_godwit_held, gw_service_is_held(host->rollout) != 0);
	plain(s, GW_M_godwit_draining, gw_service_is_draining(host->rollout) != 0);
	process(host->env->fs, s);
	disk(host, s);
	trust(host, s);
	lanes(host->links, s);
	mesh(host->env->node, s);
	policies(host, s);
	if (host->env->cfg->serve_policy[0])
		engines(host, s);
	if (host->island_pool)
		gw_island_pool_metrics(host->island_pool, s);
	gw_tally_metrics(s);
}
