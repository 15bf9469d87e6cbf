#include "daemon/gate/gate_inside.h"
#include "proxy_world.h"

#include <arpa/inet.h>
#include <errno.h>
#include <netinet/in.h>
#include <poll.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "tests/unit/support/unit.h"

struct proxy_world proxy;

static const uint8_t run[16] = {0x1f, 0x3a};

static int bind_somewhere(char *text, size_t n)
{
	struct sockaddr_in at = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
	socklen_t len = sizeof at;
	const int one = 1;
	int fd = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);

	(void)setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &one, sizeof one);
	ck_assert_int_eq(bind(fd, (struct sockaddr *)&at, sizeof at), 0);
	ck_assert_int_eq(getsockname(fd, (struct sockaddr *)&at, &len), 0);
	(void)snprintf(text, n, "127.0.0.1:%d", ntohs(at.sin_port));
	return fd;
}

static void on_ready(void *ctx, const uint8_t r[16], uint64_t version)
{
	(void)ctx;
	(void)r;
	(void)version;
}

static void on_wake(void *ctx, uint64_t version)
{
	(void)ctx;
	(void)version;
}

void proxy_config(void)
{
	proxy.place = bind_somewhere(proxy.address, sizeof proxy.address);
	proxy.engine = bind_somewhere(proxy.behind, sizeof proxy.behind);
	ck_assert_int_eq(listen(proxy.engine, 64), 0);
	proxy.cfg = (struct gw_gate_config){
		.listen = proxy.address,
		.engine = proxy.behind,
		.kind = GW_KIND_VLLM,
		.body_max_bytes = 1 << 20,
		.body_budget_bytes = 4 << 20,
		.idle_ns = 60000000000,
		.reuse_ns = 60000000000,
		.unmet_status = 409,
		.ready = on_ready,
		.wake = on_wake,
		.admit = {.slots = 64, .waiting = 16, .wait_max_ns = 60000000000, .drain_ns = 100000000}};
}

void proxy_start(void)
{
	struct gw_diag why = {""};

	ck_assert_msg(!gw_gate_new(&proxy.gate, &proxy.cfg, &why), "%s", why.text);
	proxy_tell(GW_AE_SERVES, 5);
}

void proxy_stop(void)
{
	gw_gate_free(proxy.gate);
	(void)close(proxy.engine);
	(void)close(proxy.place);
}

void proxy_tell(enum gw_admit_event_kind kind, uint64_t version)
{
	struct gw_admit_event ev = {.kind = kind, .version = version};

	memcpy(ev.run, run, sizeof run);
	gw_gate_tell(proxy.gate, &ev);
}

/* --- sockets --- */

static int comes(int fd, short events, int ms)
{
	struct pollfd p = {fd, events, 0};

	return poll(&p, 1, ms) > 0;
}

int proxy_client(void)
{
	struct sockaddr_in at = {.sin_family = AF_INET,
				 .sin_addr.s_addr = htonl(INADDR_LOOPBACK),
				 .sin_port = htons((uint16_t)atoi(strchr(proxy.address, ':') + 1))};
	int fd = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);

	ck_assert_int_eq(connect(fd, (struct sockaddr *)&at, sizeof at), 0);
	return fd;
}

int proxy_engine(void)
{
	ck_assert_msg(comes(proxy.engine, POLLIN, PROXY_PATIENCE_MS), "the gate does not connect to the engine");
	return accept(proxy.engine, NULL, NULL);
}

int proxy_engine_waits(void)
{
	return comes(proxy.engine, POLLIN, 50);
}

void proxy_say(int fd, const char *text)
{
	ck_assert_int_eq(send(fd, text, strlen(text), MSG_NOSIGNAL), (ssize_t)strlen(text));
}

size_t proxy_flood(int fd, char c, size_t n)
{
	char piece[65536];
	size_t sent = 0;

	memset(piece, c, sizeof piece);
	while (sent < n && comes(fd, POLLOUT, 300)) {
		size_t some = n - sent < sizeof piece ? n - sent : sizeof piece;
		ssize_t got = send(fd, piece, some, MSG_NOSIGNAL | MSG_DONTWAIT);

		if (got < 0 && errno != EAGAIN)
			return 0;
		sent += got > 0 ? (size_t)got : 0;
	}
	return sent;
}

static ssize_t hear_some(int fd, char *p, size_t n)
{
	ck_assert_msg(comes(fd, POLLIN, PROXY_PATIENCE_MS), "nothing comes");
	return recv(fd, p, n, 0);
}

void proxy_hear(int fd, const char *text)
{
	static char got[1 << 16];
	size_t n = strlen(text), at = 0;

	while (at < n) {
		ssize_t some = hear_some(fd, got + at, n - at);

		ck_assert_msg(some > 0, "closed after '%.*s', before '%s'", (int)at, got, text + at);
		at += (size_t)some;
		ck_assert_msg(!memcmp(got, text, at), "'%.*s' came, not '%s'", (int)at, got, text);
	}
}

const char *proxy_hear_until(int fd, const char *text)
{
	static char got[1 << 16];
	size_t n = strlen(text), at = 0;

	while (at < n || memcmp(got + at - n, text, n) != 0) {
		ck_assert_msg(at + 1 < sizeof got && hear_some(fd, got + at, 1) == 1, "'%.*s' came, no '%s'", (int)at,
			      got, text);
		at++;
	}
	got[at] = 0;
	return got;
}

void proxy_hear_many(int fd, char c, size_t n)
{
	char piece[65536];

	while (n) {
		ssize_t some = hear_some(fd, piece, n < sizeof piece ? n : sizeof piece);

		ck_assert_msg(some > 0, "closed %zu bytes early", n);
		ck_assert_msg(piece[0] == c && !memcmp(piece, piece + 1, (size_t)some - 1), "another character came");
		n -= (size_t)some;
	}
}

void proxy_hear_end(int fd)
{
	char c = 0;
	ssize_t n = hear_some(fd, &c, 1);

	ck_assert_msg(!n, "no clean end: %zd, '%c'", n, c);
	(void)close(fd);
}

void proxy_hear_reset(int fd)
{
	char c;

	ck_assert_int_lt(hear_some(fd, &c, 1), 0);
	(void)close(fd);
}

void proxy_quiet(int fd)
{
	ck_assert_msg(!comes(fd, POLLIN, 50), "something comes");
}

struct proxy_counts proxy_counts(void)
{
	const struct gw_gate *g = proxy.gate;

	return (struct proxy_counts){g->admitted, g->front.held_bytes, (uint32_t)g->front.client_n};
}
