/*
 * What a mirror replies, through libcurl, io/http and the daemon's errands. Whatever it is, the errand ends; the node
 * gets one answer about an object or a piece, and never more bytes than it asked for; and a tag that is kept cannot add
 * a line to the next request. The first byte says what is asked; the rest is replies, one a connection, with 0xff
 * between them.
 *
 * The server is libcurl's proxy too, so that no redirect leads anywhere else. This file stands in for the node.
 */
#include "fuzz.h"

#include <arpa/inet.h>
#include <assert.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <unistd.h>

#include "base/log.h"
#include "daemon/net/mirror_inside.h"

const char fuzz_name[] = "mirror";

enum { PIECE = 16, PIECES = 3 };

static const struct gw_manifest manifest = {.object_bytes = 40, .piece_bytes = PIECE, .object_pieces = PIECES};
static struct gw_config config;
static void put(void *ctx, const struct gw_event *ev);
static struct gw_env env = {.cfg = &config, .sink = {&env, put}};
static enum mirror_what asked;
static uint32_t piece, answers;

/* --- the node --- */

const struct gw_board *gw_node_board(const struct gw_node *n)
{
	(void)n;
	return NULL;
}

const struct gw_manifest *gw_board_manifest(const struct gw_board *b, const struct gw_digest *id, struct gw_bytes *raw)
{
	(void)b, (void)id, (void)raw;
	return &manifest;
}

static void put(void *ctx, const struct gw_event *ev)
{
	const struct gw_msg *m = ev->msg;

	assert(ctx == &env && ev->host == GW_HOST_MIRROR);
	answers++;
	if (asked == MIRROR_HEAD)
		assert(m->type == GW_MSG_head && m->u.head.head.n <= GW_HEAD_MAX + GW_TRAILER_BYTES);
	else if (asked == MIRROR_MANIFEST)
		assert(m->type == GW_MSG_manifest && m->u.manifest.manifest.n <= GW_MANIFEST_MAX);
	else if (asked == MIRROR_PRESENCE)
		assert(m->type == GW_MSG_have && m->u.have.pieces == (m->u.have.whole ? PIECES : 0));
	else if (m->type == GW_MSG_block)
		assert(m->u.block.piece == piece && m->u.block.data.n == gw_manifest_piece_size(&manifest, piece));
	else
		assert(m->type == GW_MSG_piece_refuse && m->u.piece_refuse.piece == piece);
}

/* --- the server --- */

static int listener;
static struct gw_bytes replies;

struct client {
	int fd;
	struct gw_watch *watch;
};

static void reply(int fd)
{
	const uint8_t *end = memchr(replies.p, 0xff, replies.n);
	size_t n = end ? (size_t)(end - replies.p) : replies.n;

	(void)send(fd, replies.p, n, MSG_NOSIGNAL);
	n += end != NULL;
	replies = (struct gw_bytes){replies.p + n, replies.n - n};
}

static void on_request(void *ctx, uint32_t events)
{
	struct client *c = ctx;
	char request[16384];

	(void)events;
	if (read(c->fd, request, sizeof request) > 0)
		reply(c->fd);
	gw_loop_unwatch(c->watch);
	(void)close(c->fd);
	free(c);
}

static void on_client(void *ctx, uint32_t events)
{
	struct client *c = malloc(sizeof *c);

	(void)ctx, (void)events;
	assert(c);
	c->fd = accept4(listener, NULL, NULL, SOCK_NONBLOCK | SOCK_CLOEXEC);
	assert(c->fd >= 0 && !gw_loop_watch(env.loop, c->fd, EPOLLIN, on_request, c, &c->watch));
}

static struct gw_http *begin(void)
{
	static struct gw_watch *watch;
	struct sockaddr_in in = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
	socklen_t n = sizeof in;
	struct gw_http *http;
	char url[32];

	gw_log_setup(GW_LOG_ERR, GW_LOG_TEXT, NULL);
	listener = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);
	assert(!bind(listener, (struct sockaddr *)&in, n) && !listen(listener, 16));
	assert(!getsockname(listener, (struct sockaddr *)&in, &n));
	(void)snprintf(url, sizeof url, "http://127.0.0.1:%u", ntohs(in.sin_port));
	assert(!setenv("http_proxy", url, 1) && !setenv("https_proxy", url, 1));
	assert(!unsetenv("no_proxy") && !unsetenv("NO_PROXY"));
	assert(!gw_loop_new(&env.loop, NULL) && !gw_loop_watch(env.loop, listener, EPOLLIN, on_client, NULL, &watch));
	assert(!gw_http_new(&http, &(struct gw_http_config){env.loop, "http://mirror.invalid", "Bearer x", "", {0}}, NULL));
	return http;
}

/* --- one errand --- */

static void ask(struct gw_mirror *m)
{
	struct gw_msg msg = {.type = asked == MIRROR_PIECE ? GW_MSG_piece_get : GW_MSG_have_ask};

	if (asked == MIRROR_PIECE)
		msg.u.piece_get = (struct gw_m_piece_get){.piece = piece, .bytes = PIECE};
	if (asked == MIRROR_PIECE || asked == MIRROR_PRESENCE)
		gw_mirror_hear(m, &msg);
	else
		gw_mirror_errand(m, asked, "name")->followed = m->followed;
}

int LLVMFuzzerTestOneInput(const uint8_t *p, size_t n)
{
	static struct gw_http *http;
	struct gw_mirror m = {.env = &env, .last = &m.first, .work_timer = {.fire = gw_mirror_work, .ctx = &m}};

	if (!n)
		return 0;
	m.http = http = http ? http : begin();
	asked = (enum mirror_what)(p[0] % 4);
	piece = p[0] / 4 % (PIECES + 1);
	replies = (struct gw_bytes){p + 1, n - 1};
	answers = 0;
	ask(&m);
	while (m.errands)
		assert(!gw_loop_turn(env.loop, 100));
	gw_timer_stop(env.loop, &m.work_timer);
	assert(answers == 1 || (!answers && (asked == MIRROR_HEAD || asked == MIRROR_MANIFEST)));
	assert(memchr(m.followed->tag, 0, sizeof m.followed->tag) && !strpbrk(m.followed->tag, "\r\n"));
	return 0;
}
