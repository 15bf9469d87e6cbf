/* Clients and engines that send whatever comes to mind and close when they like, while versions change: a gate outlives
 * them, and nothing of them stays. SEED=N replays the choices. */
#include <errno.h>
#include <fcntl.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/rng.h"
#include "proxy.h"
#include "proxy_world.h"

enum { SIDES = 24, STEPS = 20000 };

static const char *const requests[] = {
	"GET /v1/models HTTP/1.1\r\nHost: h\r\n\r\n",
	"GET /v1/models HTTP/1.1\r\nHost: h\r\n\r\nGET /livez HTTP/1.1\r\nHost: h\r\n\r\nGET /v1/mo",
	"dels HTTP/1.1\r\nHost: h\r\n\r\nGET /metrics HTTP/1.1\r\nHost: h\r\n\r\n",
	"HEAD /v1/models HTTP/1.0\r\nConnection: keep-alive\r\n\r\n",
	"POST /tokenize HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: chunked\r\n\r\n",
	"POST /tokenize HTTP/1.1\r\nHost: h\r\nContent-Length: 20\r\n\r\n",
	"POST /v1/completions HTTP/1.1\r\nHost: h\r\nExpect: 100-continue\r\nTransfer-Encoding: chunked\r\n\r\n",
	"POST /v1/completions HTTP/1.1\r\nHost: h\r\nContent-Length: 2\r\n\r\n{}",
	"POST /v1/completions HTTP/1.1\r\nHost: h\r\nContent-Length: 39\r\n\r\n{\"weight_version\": {\"exact_version\": 5}}",
	"POST /v1/completions HTTP/1.1\r\nHost: h\r\nPolicy-Version-Accept: min=7, wait=50ms\r\nContent-Length: 2\r\n\r\n{}",
};
static const char *const strays[] = {
	"3\r\n{} \r\n", "0\r\n\r\n", "twenty bytes of text", "GET /v1/mod", "\r\n\r\n", "\x16\x03\x01", "HTTP/1.1 2",
};

static const char *const replies[] = {
	"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}",
	"HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nContent-Length: 2\r\n\r\n{}",
	"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\nTransfer-Encoding: chunked\r\n\r\n",
	"HTTP/1.1 200 OK\r\n\r\n", "HTTP/1.1 100 Continue\r\n\r\n", "HTTP/1.1 204 No Content\r\n\r\n",
	"9\r\ndata: a\n\n\r\n", "e\r\ndata: [DONE]\n\n\r\n", "0\r\n\r\n", "0\r\n\r\n",
};

static struct gw_rng rng;
static int clients[SIDES], engines[SIDES];

static int *one_of(int fds[SIDES])
{
	return &fds[gw_rng_below(&rng, SIDES)];
}

static void leave(int *fd)
{
	const struct linger reset = {1, 0};

	if (*fd >= 0 && gw_rng_below(&rng, 2))
		(void)setsockopt(*fd, SOL_SOCKET, SO_LINGER, &reset, sizeof reset);
	if (*fd >= 0)
		(void)close(*fd);
	*fd = -1;
}

static void speak(int fd, const char *const *texts, size_t text_n)
{
	int astray = gw_rng_below(&rng, 20) == 0;
	const char *text = astray ? strays[gw_rng_below(&rng, sizeof strays / sizeof strays[0])]
				  : texts[gw_rng_below(&rng, text_n)];
	size_t n = strlen(text);

	if (gw_rng_below(&rng, 40) == 0)
		n = gw_rng_below(&rng, n + 1);
	if (fd >= 0)
		(void)!send(fd, text, n, MSG_NOSIGNAL | MSG_DONTWAIT);
}

static void listen_to(int *fd)
{
	char bytes[4096];
	ssize_t n = *fd < 0 ? 1 : recv(*fd, bytes, sizeof bytes, MSG_DONTWAIT);

	if (!n || (n < 0 && errno != EAGAIN))
		leave(fd);
}

static void connect_both(void)
{
	int *fd = one_of(clients);

	if (*fd < 0)
		*fd = proxy_client();
	fd = one_of(engines);
	if (*fd < 0)
		*fd = accept(proxy.engine, NULL, NULL);
}

static void change_version(void)
{
	static const enum gw_admit_event_kind kinds[] = {GW_AE_PREPARE, GW_AE_SERVES, GW_AE_SERVES, GW_AE_NEWEST, GW_AE_DOWN};

	proxy_tell(kinds[gw_rng_below(&rng, 5)], 5 + gw_rng_below(&rng, 3));
}

START_TEST(nothing_stays_of_noise)
{
	struct proxy_counts n;
	struct gw_admit_view view;
	int patience = PROXY_PATIENCE_MS;

	gw_rng_init(&rng, unit_seed());
	(void)fcntl(proxy.engine, F_SETFL, O_NONBLOCK);
	memset(clients, -1, sizeof clients);
	memset(engines, -1, sizeof engines);
	for (int i = 0; i < STEPS; i++) {
		connect_both();
		speak(*one_of(clients), requests, sizeof requests / sizeof requests[0]);
		speak(*one_of(engines), replies, sizeof replies / sizeof replies[0]);
		listen_to(one_of(clients));
		listen_to(one_of(engines));
		if (!gw_rng_below(&rng, 20))
			leave(one_of(gw_rng_below(&rng, 2) ? clients : engines));
		if (!gw_rng_below(&rng, 50))
			change_version();
		if (i % 8 == 0)
			(void)usleep(20); /* the gate keeps up */
	}
	for (int i = 0; i < SIDES; i++) {
		leave(&clients[i]);
		leave(&engines[i]);
	}
	do {
		(void)usleep(1000);
		n = proxy_counts();
		gw_gate_view(proxy.gate, &view);
	} while ((n.clients || n.held_bytes || view.admitted || view.waiting) && patience--);
	ck_assert_msg(!n.clients && !n.held_bytes && !view.admitted && !view.waiting,
		      "%u clients, %llu bytes, %u and %u requests stay", n.clients, (unsigned long long)n.held_bytes, view.admitted, view.waiting);
	ck_assert_uint_gt(n.admitted, 50);
}
END_TEST

static void start(void)
{
	proxy_config();
	proxy_start();
}

TCase *proxy_noise(void)
{
	TCase *t = tcase_create("noise");

	tcase_add_checked_fixture(t, start, proxy_stop);
	tcase_set_timeout(t, 120);
	tcase_add_test(t, nothing_stays_of_noise);
	return t;
}
