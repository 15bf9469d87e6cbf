/*
 * Load for the gate's bench, from one thread; one line of JSON about it.
 *
 *     tests/gate/load short   HOST:PORT CONNECTIONS SECONDS [PID…]    short replies, one after the other on each connection
 *     tests/gate/load streams HOST:PORT STREAMS RATE SECONDS [PID…]   event streams of tests/gate/engine, RATE tokens a second
 *
 * Streams begin spread over a second, and are measured once all flow. An event's latency is from just before the engine sends
 * it. PIDs: of whatever lies between, for what it uses meanwhile.
 *
 * HOST:PORT may be a list with commas, over which the clients are spread evenly. Options come first:
 *
 *     -l MS   the engine takes so long before its first token
 *     -r      round-robin: a client sends each request to the next address of the list
 */
#include <errno.h>
#include <inttypes.h>
#include <netdb.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/prctl.h>
#include <sys/socket.h>
#include <time.h>
#include <unistd.h>

#include "reply.h"
#include "usage.h"

enum { FLOWS_MAX = 4096, SAMPLES_MAX = 1 << 22, PIDS_MAX = 8, TARGETS_MAX = 8 };

struct samples {
	uint32_t *us10; /* tenths of a microsecond */
	size_t n;
};

struct flow {
	int fds[TARGETS_MAX], over;
	unsigned target; /* of the request under way */
	struct reply reply;
	char line[1024]; /* of an event */
	size_t line_n;
	uint64_t asked_ns, events;
};

static struct load {
	int epoll, streams, round_robin;
	unsigned flow_n, begun, over;
	struct flow flows[FLOWS_MAX];
	struct addrinfo *to[TARGETS_MAX];
	unsigned target_n;
	char request[1024];
	uint64_t tokens, from_ns, until_ns; /* measured between these */
	struct samples latency, first;
	uint64_t replies, failed, lost, now;
	uint64_t last_ns, gap_ns; /* the longest time in which no stream had an event */
	int pids[PIDS_MAX], pid_n;
	uint64_t cpu_ns, kib;
} l;

static uint64_t now_ns(void)
{
	struct timespec t;

	(void)clock_gettime(CLOCK_MONOTONIC, &t);
	return (uint64_t)t.tv_sec * 1000000000u + (uint64_t)t.tv_nsec;
}

static void sample(struct samples *s, uint64_t ns)
{
	if (!s->us10)
		s->us10 = malloc(SAMPLES_MAX * sizeof s->us10[0]);
	if (s->us10 && s->n < SAMPLES_MAX)
		s->us10[s->n++] = ns / 100 > UINT32_MAX ? UINT32_MAX : (uint32_t)(ns / 100);
}

static int by_size(const void *a, const void *b)
{
	uint32_t x = *(const uint32_t *)a, y = *(const uint32_t *)b;

	return (x > y) - (x < y);
}

/* In microseconds, of sorted samples. */
static double quantile(const struct samples *s, double q)
{
	return s->n ? s->us10[(size_t)(q * (double)(s->n - 1))] / 10.0 : 0;
}

/* --- what replies bring --- */

static void event(struct flow *f)
{
	const char *n = strstr(f->line, "\"n\":"), *ns = strstr(f->line, "\"ns\":");

	if (!n || !ns)
		return; /* the end, a comment, or an empty line */
	l.lost += strtoull(n + 4, NULL, 10) != f->events;
	if (!f->events++)
		sample(&l.first, l.now - f->asked_ns);
	if (l.now < l.from_ns || l.now >= l.until_ns)
		return;
	sample(&l.latency, l.now - strtoull(ns + 5, NULL, 10));
	if (l.last_ns && l.now - l.last_ns > l.gap_ns)
		l.gap_ns = l.now - l.last_ns;
	l.last_ns = l.now;
}

static void on_body(void *ctx, const char *p, size_t n)
{
	struct flow *f = ctx;

	for (size_t i = 0; l.streams && i < n; i++) {
		if (p[i] != '\n') {
			if (f->line_n < sizeof f->line - 1)
				f->line[f->line_n++] = p[i];
			continue;
		}
		f->line[f->line_n] = 0;
		f->line_n = 0;
		event(f);
	}
}

static void ask(struct flow *f)
{
	f->reply = (struct reply){.state = REPLY_HEAD};
	f->asked_ns = now_ns();
	if (l.round_robin)
		f->target = (f->target + 1) % l.target_n;
	if (send(f->fds[f->target], l.request, strlen(l.request), MSG_NOSIGNAL) < 0)
		l.failed++;
}

static void end(struct flow *f, int failed)
{
	l.failed += (uint64_t)failed;
	l.lost += l.streams && f->events != l.tokens;
	f->over = 1;
	l.over++;
	for (unsigned i = 0; i < l.target_n; i++)
		if (l.round_robin || i == f->target)
			(void)close(f->fds[i]);
}

static void replied(struct flow *f)
{
	int in_time = l.now >= l.from_ns && l.now < l.until_ns;

	l.failed += f->reply.status != 200;
	if (l.streams) {
		end(f, 0);
		return;
	}
	if (in_time) {
		l.replies++;
		sample(&l.latency, l.now - f->asked_ns);
	}
	if (l.now < l.until_ns)
		ask(f);
	else
		end(f, 0);
}

static void readable(struct flow *f)
{
	static char p[65536];
	ssize_t n = recv(f->fds[f->target], p, sizeof p, MSG_DONTWAIT);

	if (n < 0 && errno == EAGAIN)
		return;
	l.now = now_ns();
	if (n > 0)
		(void)reply_read(&f->reply, p, (size_t)n, on_body, f);
	if (n <= 0 || f->reply.state == REPLY_BAD)
		end(f, 1);
	else if (f->reply.state == REPLY_DONE)
		replied(f);
}

/* --- the run --- */

static int connect_to(const struct addrinfo *to, struct flow *f)
{
	struct epoll_event ev = {.events = EPOLLIN, .data.ptr = f};
	int fd = socket(to->ai_family, SOCK_STREAM | SOCK_CLOEXEC, 0), one = 1;

	if (fd < 0 || connect(fd, to->ai_addr, to->ai_addrlen)) {
		perror("load: connect");
		exit(1);
	}
	(void)setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &one, sizeof one);
	(void)epoll_ctl(l.epoll, EPOLL_CTL_ADD, fd, &ev);
	return fd;
}

static void begin(struct flow *f)
{
	f->target = (unsigned)(f - l.flows) % l.target_n;
	for (unsigned i = 0; i < l.target_n; i++)
		if (l.round_robin || i == f->target)
			f->fds[i] = connect_to(l.to[i], f);
	ask(f);
}

static uint64_t cpu_of_all(void)
{
	uint64_t sum = 0;

	for (int i = 0; i < l.pid_n; i++)
		sum += usage_cpu_ns(l.pids[i]);
	return sum;
}

/* Whatever is to be done at a certain time; then how long until the next. */
static uint64_t by_time(uint64_t start)
{
	uint64_t now = now_ns(), each = 1000000000u / l.flow_n;
	static int stage;

	while (l.begun < l.flow_n && now >= start + l.begun * each)
		begin(&l.flows[l.begun++]);
	if (stage == 0 && now >= l.from_ns) {
		l.cpu_ns = cpu_of_all();
		stage = 1;
	}
	if (stage == 1 && now >= l.until_ns) {
		l.cpu_ns = cpu_of_all() - l.cpu_ns;
		for (int i = 0; i < l.pid_n; i++)
			l.kib += usage_resident_kib(l.pids[i]);
		stage = 2;
	}
	return l.begun < l.flow_n ? each : 10000000;
}

static void run(double seconds)
{
	uint64_t start = now_ns();

	l.from_ns = start + 1500000000u;
	l.until_ns = l.from_ns + (uint64_t)(seconds * 1e9);
	while (l.over < l.flow_n && now_ns() < l.until_ns + 30000000000u) {
		struct timespec t = {.tv_nsec = (long)by_time(start)};
		struct epoll_event ev[256];
		int n = epoll_pwait2(l.epoll, ev, 256, &t, NULL);

		for (int i = 0; i < n; i++)
			readable(ev[i].data.ptr);
	}
	(void)by_time(start); /* all may be over before its end was noticed */
	l.lost += l.flow_n - l.over;
}

static void tell(double seconds)
{
	double events = (double)(l.latency.n ? l.latency.n : 1);

	qsort(l.latency.us10, l.latency.n, sizeof l.latency.us10[0], by_size);
	if (l.first.n)
		qsort(l.first.us10, l.first.n, sizeof l.first.us10[0], by_size);
	printf("{\"per_s\": %.1f, \"events\": %zu, \"p50_us\": %.1f, \"p99_us\": %.1f, \"max_us\": %.1f, "
	       "\"first_p50_us\": %.1f, "
	       "\"first_p99_us\": %.1f, \"failed\": %" PRIu64 ", \"lost\": %" PRIu64
	       ", \"gap_ms\": %.3f, \"cpu_us_per_event\": %.3f, \"resident_kib\": %" PRIu64 "}\n",
	       (double)l.latency.n / seconds, l.latency.n, quantile(&l.latency, 0.5), quantile(&l.latency, 0.99),
	       quantile(&l.latency, 1), quantile(&l.first, 0.5), quantile(&l.first, 0.99), l.failed, l.lost,
	       (double)l.gap_ns / 1e6, (double)l.cpu_ns / 1e3 / events, l.kib);
}

static int resolve(char *list)
{
	const struct addrinfo hints = {.ai_flags = AI_NUMERICHOST, .ai_socktype = SOCK_STREAM};
	char *address;

	while ((address = strsep(&list, ","))) {
		char *port = strrchr(address, ':');

		if (!port || l.target_n == TARGETS_MAX)
			return -1;
		*port++ = 0;
		if (getaddrinfo(address, port, &hints, &l.to[l.target_n++]))
			return -1;
	}
	return 0;
}

int main(int argc, char **argv)
{
	const char *late_ms = "0";
	char body[256], host[64];
	int streams, next, option;
	uint64_t rate;
	double seconds;

	while ((option = getopt(argc, argv, "l:r")) != -1 && option != '?') {
		if (option == 'l')
			late_ms = optarg;
		l.round_robin |= option == 'r';
	}
	argc -= optind - 1;
	argv += optind - 1;
	streams = argc > 5 && strcmp(argv[1], "streams") == 0;
	next = streams ? 6 : 5;
	if (option == '?' || argc < next || (!streams && strcmp(argv[1], "short") != 0)) {
		(void)fprintf(stderr, "load: see the head of tests/gate/load.c\n");
		return 2;
	}
	rate = streams ? strtoull(argv[4], NULL, 10) : 0;
	(void)snprintf(host, sizeof host, "%.*s", (int)strcspn(argv[2], ","), argv[2]);
	l.streams = streams;
	l.flow_n = (unsigned)strtoul(argv[3], NULL, 10);
	seconds = strtod(argv[next - 1], NULL);
	while (next < argc && l.pid_n < PIDS_MAX)
		l.pids[l.pid_n++] = (int)strtol(argv[next++], NULL, 10);
	if (l.flow_n == 0 || l.flow_n > FLOWS_MAX || resolve(argv[2]))
		return 2;
	l.tokens = streams ? (uint64_t)((double)rate * (seconds + 1.7)) : 16;
	(void)snprintf(body, sizeof body,
		       "{\"model\": \"fake\", \"prompt\": \"Once upon a time late=%.9s rate=%" PRIu64
		       "\", \"max_tokens\":%" PRIu64 ", \"temperature\": 0.70%s}",
		       late_ms, rate, l.tokens, streams ? ", \"stream\": true" : "");
	(void)snprintf(l.request, sizeof l.request,
		       "POST /v1/completions HTTP/1.1\r\nHost: %s\r\nContent-Type: application/json\r\n"
		       "Content-Length: %zu\r\n\r\n%s",
		       host, strlen(body), body);
	(void)prctl(PR_SET_TIMERSLACK, 1);
	l.epoll = epoll_create1(EPOLL_CLOEXEC);
	run(seconds);
	tell(seconds);
	return 0;
}
