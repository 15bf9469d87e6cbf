/*
 * Stands in for all other members of a large mesh towards one daemon, for daemon.py:
 *
 *     members COUNT BLOCK ADMISSION-KEY FILE CURVE CONTROL BULK
 *
 * Each member has keys of its own, a signed record, one of 30 regions, and a socket in 127.BLOCK.128.0/17 that speaks
 * CURVE as soon as it is dialled. All accept links and answer probes and comparisons. The first five open standing
 * links to the daemon (CURVE, CONTROL, BULK), as five of a real mesh would, and tell it of the rest; FILE gets their
 * records, as the daemon's list of known members.
 */
#include <arpa/inet.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/resource.h>
#include <zmq.h>

#include "io/os/clock.h"
#include "io/zmq/net.h"
#include "mesh/mesh.h"
#include "trust/key.h"
#include "trust/member.h"
#include "wire/codec.h"
#include "wire/follows.h"

enum { REGIONS = 30, CALLERS = GW_MESH_NEAR + GW_MESH_FAR, PORT = 17601, SOCKETS_MAX = 1000, NEWS = 64, PACE_MS = 30 };
enum { FRAME_BYTES = 256 << 10 };
#define DAY_NS (86400 * GW_MESH_SECOND)

struct member {
	struct gw_key key;
	struct gw_wr record;
	int listener;
};

static struct {
	struct member *v;
	uint32_t n, told;
	void *context;
	zmq_pollitem_t items[SOCKETS_MAX]; /* all listeners as one, the callers, then those that were dialled */
	int item_count;
	int known; /* the daemon has counted all */
} all;

static void must(int holds, const char *what)
{
	if (holds)
		return;
	fprintf(stderr, "members: cannot %s\n", what);
	exit(1);
}

static void read_key(const char *path, struct gw_key *key)
{
	char text[GW_KEY_FILE_MAX];
	FILE *f = fopen(path, "r");

	must(f && !gw_key_parse(key, text, fread(text, 1, sizeof text, f), NULL) && !fclose(f), "read the key");
}

static void certify(uint32_t i, const char *ip, const struct gw_key *admission)
{
	struct member *who = &all.v[i];
	uint64_t now = gw_clock_wall_ns(), end = now + 90 * DAY_NS;
	struct gw_member m = {.roles = GW_ROLE_ISLAND, .issued_ns = now, .expires_ns = end, .stamp_ns = now};
	struct gw_wr d;

	must(!gw_key_make(&who->key, GW_KEY_HOST, NULL, NULL), "make a key");
	m.delegation = (struct gw_delegation){
		.roles = m.roles, .own = 1, .created_ns = now, .join_until_ns = end, .expires_ns = end};
	memcpy(m.delegation.pk, who->key.pk, 32);
	memcpy(m.identity, who->key.pk, 32);
	memcpy(m.curve, who->key.curve_pk, 32);
	snprintf(m.name, sizeof m.name, "rollout-host-%u", i);
	snprintf(m.region, sizeof m.region, "region-%u", i % REGIONS);
	snprintf(m.island, sizeof m.island, "rollout-island-%u", i);
	for (uint8_t scope = GW_SCOPE_REGION; scope <= GW_SCOPE_ANY; scope++) {
		struct gw_address *a = &m.addresses[m.address_count++];

		a->scope = scope;
		snprintf(a->control, sizeof a->control, "%s:%d", ip, PORT);
		memcpy(a->bulk, a->control, sizeof a->bulk);
	}
	gw_wr_init(&d, GW_DELEGATION_MAX);
	gw_wr_init(&who->record, GW_MEMBER_MAX);
	must(!gw_delegation_sign(&m.delegation, admission->sk, &d, NULL), "delegate");
	must(!gw_member_make(&m, d.p, d.n, who->key.sk, who->key.sk, &who->record, NULL), "sign a record");
	gw_wr_free(&d);
}

static void make_member(uint32_t i, uint32_t block, const struct gw_key *admission)
{
	struct sockaddr_in at = {.sin_family = AF_INET, .sin_port = htons(PORT)};
	struct epoll_event ev = {.events = EPOLLIN | EPOLLONESHOT, .data.u32 = i};
	int fd = all.v[i].listener = socket(AF_INET, SOCK_STREAM | SOCK_NONBLOCK, 0), on = 1;

	at.sin_addr.s_addr = htonl(127u << 24 | block << 16 | 0x8000 | i);
	must(fd >= 0, "have a descriptor for each member (ulimit -n)");
	must(!setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &on, sizeof on) && !bind(fd, (void *)&at, sizeof at) &&
		     !listen(fd, 8) && !epoll_ctl(all.items[0].fd, EPOLL_CTL_ADD, fd, &ev),
	     "listen");
	certify(i, inet_ntoa(at.sin_addr), admission);
}

static void watch(void *socket)
{
	must(all.item_count < SOCKETS_MAX, "be dialled so often");
	all.items[all.item_count++] = (zmq_pollitem_t){.socket = socket, .events = ZMQ_POLLIN};
}

static void dialled(const struct member *who)
{
	void *s = zmq_socket(all.context, ZMQ_ROUTER);
	int on = 1;

	must(s && !zmq_setsockopt(s, ZMQ_CURVE_SERVER, &on, sizeof on) &&
		     !zmq_setsockopt(s, ZMQ_CURVE_SECRETKEY, who->key.curve_sk, 32) &&
		     !zmq_setsockopt(s, ZMQ_USE_FD, &who->listener, sizeof who->listener) &&
		     !zmq_bind(s, "tcp://127.0.0.1:*"),
	     "answer");
	watch(s);
}

static void say(void *socket, struct gw_bytes route, const struct gw_msg *m)
{
	struct gw_wr w;

	gw_wr_init(&w, FRAME_BYTES);
	must(!gw_msg_encode(m, &w), "encode");
	if (route.n)
		(void)zmq_send(socket, route.p, route.n, ZMQ_SNDMORE);
	(void)zmq_send(socket, w.p, w.n, 0);
	gw_wr_free(&w);
}

static void *dial(const struct member *who, enum gw_net_use use, const char *curve, const char *address)
{
	struct gw_net_config own = {0};
	char endpoint[GW_NET_ENDPOINT_MAX];
	uint8_t key[32];
	void *s = NULL;

	memcpy(own.curve_pk, who->key.curve_pk, 32);
	memcpy(own.curve_sk, who->key.curve_sk, 32);
	must(!gw_z85_decode(key, curve) && !gw_net_socket_in(all.context, use, &own, key, &s, NULL) &&
		     !gw_net_endpoint(endpoint, address) && !zmq_connect(s, endpoint),
	     "dial");
	must(zmq_poll(&(zmq_pollitem_t){.socket = s, .events = ZMQ_POLLOUT}, 1, 60000) == 1 && !zmq_send(s, "", 0, 0),
	     "greet");
	return s;
}

static void call(const struct member *who, const char *curve, const char *control, const char *bulk)
{
	const struct gw_msg hello = {
		.type = GW_MSG_link_hello,
		.u.link_hello = {.standing = 1, .incarnation = 1, .level = GW_WIRE_LEVEL, .follows = GW_FOLLOWS_ALL}};
	void *s = dial(who, GW_NET_CONTROL_OUT, curve, control);

	(void)dial(who, GW_NET_BULK_OUT, curve, bulk);
	say(s, (struct gw_bytes){0}, &hello);
	watch(s);
}

static void answer(void *socket, struct gw_bytes route, const struct gw_msg *m)
{
	if (m->type == GW_MSG_ping)
		say(socket, route, &(struct gw_msg){.type = GW_MSG_ack, .u.ack.seq = m->u.ping.seq});
	if (m->type == GW_MSG_link_hello && m->u.link_hello.standing)
		say(socket, route, &(struct gw_msg){.type = GW_MSG_link_answer, .u.link_answer.accepted = 1});
	if (m->type == GW_MSG_table_digest) { /* others compare as often, and have the same table */
		all.known |= m->u.table_digest.count > all.n;
		say(socket, route, m);
	}
	if (m->type == GW_MSG_ping || m->type == GW_MSG_head)
		printf("%s %p\n", gw_msg_name(m->type), socket);
}

static void hear(void *socket, int routed)
{
	static uint8_t frame[FRAME_BYTES];
	uint8_t route[256];
	int route_n = routed ? zmq_recv(socket, route, sizeof route, 0) : 0,
	    n = zmq_recv(socket, frame, sizeof frame, 0);
	struct gw_arena arena;
	struct gw_msg m;

	must(route_n >= 0 && n >= 0 && n <= FRAME_BYTES, "receive");
	gw_arena_init(&arena, 4 << 20);
	if (!gw_msg_decode(frame, (size_t)n, &arena, &m))
		answer(socket, (struct gw_bytes){route, (size_t)route_n}, &m);
	gw_arena_reset(&arena);
}

/* Round and round: the daemon drops what it has no time to verify. */
static void tell_of_more(void)
{
	struct gw_r_member_news news[NEWS];

	for (size_t i = 0; i < NEWS; i++) {
		const struct member *who = &all.v[all.told++ % all.n];

		news[i] = (struct gw_r_member_news){.incarnation = 1, .record = {who->record.p, who->record.n}};
		memcpy(news[i].identity, who->key.pk, 32);
	}
	say(all.items[1].socket, (struct gw_bytes){0},
	    &(struct gw_msg){.type = GW_MSG_member_news, .u.member_news.members = {news, NEWS}});
}

static void write_callers(const char *path)
{
	FILE *f = fopen(path, "w");
	struct gw_wr w;

	gw_wr_init(&w, FRAME_BYTES);
	for (size_t i = 0; i < CALLERS; i++) {
		gw_wr_u16(&w, (uint16_t)all.v[i].record.n);
		gw_wr_bytes(&w, all.v[i].record.p, all.v[i].record.n);
	}
	must(f && fwrite(w.p, w.n, 1, f) && !fclose(f), "write the list of members");
	gw_wr_free(&w);
}

static void serve(void)
{
	for (uint64_t next_ns = 0;;) {
		struct epoll_event ev;

		(void)zmq_poll(all.items, all.item_count, all.known ? -1 : PACE_MS);
		while (epoll_wait(all.items[0].fd, &ev, 1, 0) == 1)
			dialled(&all.v[ev.data.u32]);
		for (int i = 1; i < all.item_count; i++)
			if (all.items[i].revents)
				hear(all.items[i].socket, i > CALLERS);
		if (!all.known && gw_clock_mono_ns() >= next_ns) {
			next_ns = gw_clock_mono_ns() + PACE_MS * 1000000ull;
			tell_of_more();
		}
	}
}

int main(int argc, char **argv)
{
	struct gw_key admission;
	struct rlimit files;

	must(argc == 8, "do without COUNT BLOCK ADMISSION-KEY FILE CURVE CONTROL BULK");
	must(!getrlimit(RLIMIT_NOFILE, &files) && !gw_trust_init() && !setvbuf(stdout, NULL, _IOLBF, 0), "start");
	files.rlim_cur = files.rlim_max;
	(void)setrlimit(RLIMIT_NOFILE, &files);
	all.n = (uint32_t)atoi(argv[1]);
	must(all.n >= NEWS && all.n < GW_MEMBERS_MAX && (all.v = calloc(all.n, sizeof *all.v)), "be that many");
	all.context = zmq_ctx_new();
	all.items[all.item_count++] = (zmq_pollitem_t){.fd = epoll_create1(0), .events = ZMQ_POLLIN};
	read_key(argv[3], &admission);
	for (uint32_t i = 0; i < all.n; i++)
		make_member(i, (uint32_t)atoi(argv[2]), &admission);
	write_callers(argv[4]);
	puts("listening");
	for (size_t i = 0; i < CALLERS; i++)
		call(&all.v[i], argv[5], argv[6], argv[7]);
	serve();
}
