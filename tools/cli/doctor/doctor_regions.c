/*
 * Reachability by region, in two ways: both ports of a few members that the state folder lists are dialled, which needs
 * no daemon and finds a firewall that lets gossip through but no pieces; and the daemon asks who answers.
 */
#include <math.h>
#include <stdlib.h>
#include <string.h>

#include "base/map.h"
#include "base/num.h"
#include "tools/cli/doctor/doctor.h"
#include "wire/host_state.h"

enum { TRIED = 4, REGIONS_MAX = KNOCKS_MAX / (2 * TRIED), MEMBERS_BYTES = 16 << 20, ANSWER_MS = 15000 };

struct region {
	char name[GW_NAME_MAX + 1];
	struct knock *knocks; /* control and bulk of each host tried */
	unsigned tried, asked, answered;
	unsigned listed, relays; /* in the state folder */
	unsigned hidden; /* hosts that this one cannot dial, and that cannot dial it */
	uint64_t rtt_ns;
};

struct survey {
	struct doctor *d;
	struct region regions[REGIONS_MAX];
	struct knock knocks[KNOCKS_MAX];
	size_t n;
	int more;	    /* regions than there is room for */
	struct gw_map seen; /* identities: a host has a record for each policy */
	char relays[256];   /* their addresses */
	unsigned skewed;
	double worst_s;
	char worst[GW_NAME_MAX + 1];
};

static struct region *region_of(struct survey *s, struct gw_text name)
{
	struct region *r = s->regions;

	for (; r < s->regions + s->n; r++)
		if (strlen(r->name) == name.n && !strncmp(r->name, name.p, name.n))
			return r;
	if (s->n == REGIONS_MAX) {
		s->more = 1;
		return NULL;
	}
	(void)snprintf(r->name, sizeof r->name, "%.*s", (int)name.n, name.p);
	r->knocks = s->knocks + s->n++ * 2 * TRIED;
	return r;
}

static void take_member(struct survey *s, const struct gw_member *m)
{
	const struct gw_member_route route = gw_member_route(m, s->d->member.region);
	const int mark = route.control[0] == GW_ROUTE_SHARED[0];
	struct region *r = region_of(s, (struct gw_text){m->region, strlen(m->region)});
	const size_t n = strlen(s->relays);

	if (gw_member_is_relay(m))
		(void)snprintf(s->relays + n, sizeof s->relays - n, "%s%s", n ? " or " : "", gw_member_shared(m));
	if (!r)
		return;
	r->listed++;
	r->relays += (unsigned)gw_member_is_relay(m);
	r->hidden += !route.control[0] && !gw_member_address(&s->d->member, m->region);
	if (!route.control[0] || r->tried == TRIED)
		return;
	(void)snprintf(r->knocks[2 * r->tried].address, sizeof r->knocks->address, "%.*s", GW_ADDRESS_MAX, route.control + mark);
	(void)snprintf(r->knocks[2 * r->tried++ + 1].address, sizeof r->knocks->address, "%.*s", GW_ADDRESS_MAX, route.bulk + mark);
}

/* The living come first, then the dead, then those that left, who are not missed; empty records part them. */
static void read_members(struct survey *s)
{
	struct gw_member m;
	struct gw_rd r;
	uint8_t *p;
	size_t n;

	if (doctor_state_file(s->d, "", "members", MEMBERS_BYTES, &p, &n))
		return;
	gw_rd_init(&r, p, n);
	for (int part = 0; part < 2;) {
		uint16_t bytes = gw_rd_u16(&r);
		const uint8_t *record = gw_rd_bytes(&r, bytes);

		if (!record || !bytes)
			part++;
		else if (!gw_member_open(&s->d->root, s->d->now_ns, record, bytes, &m, NULL) &&
			 memcmp(m.identity, s->d->member.identity, 32))
			take_member(s, &m);
	}
	free(p);
}

static int is_new(struct survey *s, const uint8_t identity[32])
{
	void *key;

	if (!memcmp(identity, s->d->member.identity, 32) || gw_map_get(&s->seen, identity, 32))
		return 0;
	key = malloc(32);
	if (key && gw_map_put(&s->seen, memcpy(key, identity, 32), 32, key, NULL))
		free(key);
	return 1;
}

static void take_answer(struct survey *s, const struct gw_r_host_status *h)
{
	struct region *r = is_new(s, h->identity) ? region_of(s, h->region) : NULL;
	double ahead_s = (double)h->clock_ahead_ns / 1e9;

	if (!r)
		return;
	r->asked++;
	r->answered += h->state != GW_HOST_UNREACHABLE && h->state != GW_HOST_SUSPECT;
	r->rtt_ns = gw_max_u64(r->rtt_ns, h->rtt_ns);
	s->skewed += fabs(ahead_s) > 1;
	if (fabs(ahead_s) > fabs(s->worst_s)) {
		s->worst_s = ahead_s;
		(void)snprintf(s->worst, sizeof s->worst, "%.*s", (int)h->name.n, h->name.p);
	}
}

static void ask_mesh(struct survey *s)
{
	struct gw_msg m = {.type = GW_MSG_ctl_mesh};
	int err = control_send(&s->d->control, &m, NULL), more = 1;

	gw_map_init(&s->seen, gw_fs_nonce(s->d->a->fs));
	while (!err && more && !(err = control_next(&s->d->control, GW_MSG_ctl_hosts, ANSWER_MS, &m, NULL))) {
		for (size_t i = 0; i < m.u.ctl_hosts.hosts.n; i++)
			take_answer(s, &m.u.ctl_hosts.hosts.v[i]);
		more = m.u.ctl_hosts.more;
	}
	gw_map_free(&s->seen, free);
	if (err)
		doctor_found(s->d, FINDING_hosts_silent, "cannot query the mesh: %s", gw_err_text(err));
}

/* The daemon saves its list of members lazily, so it may lack hosts that have just answered. */
static void refresh_members(struct doctor *d)
{
	struct gw_msg m = {.type = GW_MSG_ctl_members, .u.ctl_members.flush = 1};
	int more = !control_send(&d->control, &m, NULL);

	while (more && !control_next(&d->control, GW_MSG_ctl_member_states, ANSWER_MS, &m, NULL))
		more = m.u.ctl_member_states.more;
}

static int may_be_relayed(const struct survey *s, const struct region *r)
{
	return s->relays[0] && !r->relays;
}

static void describe_route(char *out, size_t size, const struct survey *s, const struct region *r)
{
	int used_proxy = 0, any_open = 0, is_direct, is_relayed;

	for (unsigned i = 0; i < 2 * r->tried; i++) {
		used_proxy |= r->knocks[i].open && r->knocks[i].used_proxy;
		any_open |= r->knocks[i].open;
	}
	is_direct = r->tried && (any_open || !may_be_relayed(s, r));
	is_relayed = s->relays[0] && (r->hidden || (r->tried && !is_direct));
	(void)snprintf(out, size, "reached %s%s%s%s",
		       is_direct    ? (used_proxy ? "through the proxy" : "directly")
		       : is_relayed ? ""
		       : r->hidden  ? "only through other hosts"
		       : r->listed  ? "over the connections that its hosts open"
				    : "by an unknown route, because the state directory does not list its hosts",
		       is_direct && is_relayed ? ", and " : "", is_relayed ? "through the relay " : "",
		       is_relayed ? s->relays : "");
}

static void judge(const struct survey *s, const struct region *r)
{
	struct doctor *d = s->d;
	char route[384];
	unsigned open = 0;
	const char *blocked = NULL;
	char rtt[32] = "";

	for (const struct knock *k = r->knocks; k < r->knocks + 2 * r->tried; k += 2) {
		open += k[0].open != 0;
		blocked = k[0].open && !k[1].open ? k[1].address : blocked;
	}
	describe_route(route, sizeof route, s, r);
	if (r->rtt_ns)
		(void)snprintf(rtt, sizeof rtt, " (round trip %.1f ms)", (double)r->rtt_ns / 1e6);
	if (!r->tried && !r->asked)
		doctor_found(d, FINDING_region_untried,
			     "%s: no host there advertises an address that this host can use", r->name);
	else if (!open && !r->answered)
		doctor_found(d, FINDING_region_unreachable, "%s: cannot reach any %s%s%s", r->name, r->relays ? "relay" : "host",
			     r->tried ? "; one address tried was " : "", r->knocks->address);
	else if (blocked)
		doctor_found(d, FINDING_bulk_blocked,
			     "%s: a host's control port is open, but its bulk port %s is not", r->name, blocked);
	else if (r->answered < r->asked)
		doctor_found(d, FINDING_hosts_silent, "%s: %u of %u hosts answer; %s", r->name, r->answered, r->asked,
			     r->tried && !open ? "this host cannot connect to any that it tested" : route);
	else if (r->tried && !open && !may_be_relayed(s, r))
		doctor_found(d, FINDING_control_blocked,
			     "%s: hosts answer through the mesh, but this host cannot connect to %s", r->name,
			     r->knocks->address);
	else if (r->asked)
		doctor_fine(d,
			    "%s: %u of %u hosts answer%s; connected to %u of %u tested; %s",
			    r->name, r->answered, r->asked, rtt,
			    open, r->tried, route);
	else
		doctor_fine(d, "%s: connected to %u of %u hosts tested; %s", r->name, open, r->tried, route);
}

static void judge_packets(struct doctor *d, const struct knock *v, size_t n)
{
	const struct knock *k = v;

	while (k < v + n && !k->lost_bytes)
		k++;
	if (k < v + n)
		doctor_found(d, FINDING_large_packets_lost,
			     "the path to %s carries small packets but drops those with %d bytes of data, so its MTU is "
			     "lower than this host's",
			     k->address, k->lost_bytes);
}

void doctor_regions(struct doctor *d)
{
	struct survey s = {.d = d};

	if (!d->member.name[0])
		return;
	if (d->answers) {
		ask_mesh(&s);
		refresh_members(d);
	}
	read_members(&s);
	doctor_knock(s.knocks, s.n * 2 * TRIED, d->cfg.network_source);
	judge_packets(d, s.knocks, s.n * 2 * TRIED);
	for (size_t i = 0; i < s.n; i++)
		judge(&s, &s.regions[i]);
	if (!s.n)
		doctor_fine(d, "no other host is known");
	if (s.more)
		doctor_fine(d,
			    "only the first %d regions were checked; `godwit health` shows all of them", REGIONS_MAX);
	if (s.skewed)
		doctor_found(d, FINDING_clock_differs,
			     "this host's clock differs by more than a second from that of %u host%s; %s is %.1f s %s",
			     s.skewed, plural(s.skewed), s.worst, fabs(s.worst_s), s.worst_s > 0 ? "ahead" : "behind");
}
