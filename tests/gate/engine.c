#include "engine.h"

#include <errno.h>
#include <getopt.h>
#include <netdb.h>
#include <netinet/in.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/prctl.h>
#include <sys/socket.h>
#include <time.h>
#include <unistd.h>

enum mark { LISTENER = 1, INPUT, WEIGHTS }; /* in the place of a connection's key */

uint64_t now_ns(void)
{
	struct timespec t;

	(void)clock_gettime(CLOCK_MONOTONIC, &t);
	return (uint64_t)t.tv_sec * 1000000000u + (uint64_t)t.tv_nsec;
}

uint64_t version_of(const struct engine *e)
{
	return e->weights ? weights_version(e->weights) : e->version;
}

void set_paused(struct engine *e, int paused)
{
	if (!e->paused && paused)
		e->paused_ns = now_ns();
	if (e->paused && !paused)
		printf("paused %.3f ms\n", (double)(now_ns() - e->paused_ns) / 1e6);
	e->paused = paused;
	for (uint32_t i = 0; !paused && i < e->conn_n; i++) {
		struct conn *c = e->conns[i];

		if (!c || !c->job.held)
			continue;
		c->job.held = 0;
		c->job.due_ns = now_ns();
		(void)gw_heap_push(&e->due, c->job.due_ns, conn_key(c), NULL);
	}
}

static void set_holds(struct engine *e, int holds)
{
	e->holds = holds;
	set_paused(e, e->paused); /* This wakes the requests that are held. */
}

/* --- standard input --- */

static void odd_route(struct engine *e, const char *path, unsigned status)
{
	for (int i = 0; i < ROUTES_MAX; i++)
		if (!e->odd[i].path[0] || strcmp(e->odd[i].path, path) == 0) {
			(void)snprintf(e->odd[i].path, sizeof e->odd[i].path, "%s", path);
			e->odd[i].status = status;
			return;
		}
}

static void command(struct engine *e, const char *line)
{
	char path[64];
	unsigned status;

	if (strncmp(line, "version ", 8) == 0)
		e->version = strtoull(line + 8, NULL, 10);
	else if (strncmp(line, "slots ", 6) == 0)
		e->slots = strtoull(line + 6, NULL, 10);
	else if (strncmp(line, "slower ", 7) == 0)
		e->slower = strtoull(line + 7, NULL, 10);
	else if (strncmp(line, "incremental ", 12) == 0)
		e->is_incremental = line[12] == '1';
	else if (strncmp(line, "holds ", 6) == 0)
		set_holds(e, line[6] == '1');
	else if (strcmp(line, "pause") == 0)
		set_paused(e, 1);
	else if (strcmp(line, "resume") == 0)
		set_paused(e, 0);
	else if (sscanf(line, "route %63s %u", path, &status) == 2)
		odd_route(e, path, status);
	else
		printf("not understood: ");
	puts("ok");
}

/* 0 when it ended. */
static int read_input(struct engine *e)
{
	static char text[4096];
	static size_t n;
	ssize_t got = read(STDIN_FILENO, text + n, sizeof text - 1 - n);
	char *line = text, *end;

	if (got <= 0)
		return 0;
	n += (size_t)got;
	text[n] = 0;
	for (; (end = strchr(line, '\n')); line = end + 1) {
		*end = 0;
		command(e, line);
	}
	n -= (size_t)(line - text);
	memmove(text, line, n);
	return n < sizeof text - 1;
}

/* --- the loop --- */

static void fire_due(struct engine *e)
{
	const struct gw_heap_item *top;

	while ((top = gw_heap_top(&e->due)) && top->when_ns <= now_ns()) {
		struct conn *c = conn_of(e, gw_heap_pop(&e->due).key);

		if (c)
			job_step(e, c);
	}
}

static void turn(struct engine *e, int *go_on)
{
	struct epoll_event ev[256];
	const struct gw_heap_item *top = gw_heap_top(&e->due);
	uint64_t now = now_ns(), wait = !top ? 1000000000u : top->when_ns > now ? top->when_ns - now : 0;
	struct timespec t = {.tv_sec = (time_t)(wait / 1000000000u), .tv_nsec = (long)(wait % 1000000000u)};
	int n = epoll_pwait2(e->epoll, ev, 256, &t, NULL);

	for (int i = 0; i < n; i++)
		switch (ev[i].data.u64) {
		case LISTENER:
			conn_accept(e);
			break;
		case INPUT:
			*go_on = read_input(e);
			break;
		case WEIGHTS:
			while (weights_turn(e->weights))
				set_paused(e, weights_stopped(e->weights));
			break;
		default:
			conn_event(e, ev[i].data.u64, ev[i].events);
		}
	fire_due(e);
	(void)fflush(stdout);
}

/* --- the start --- */

static void watch(struct engine *e, int fd, enum mark mark)
{
	struct epoll_event ev = {.events = EPOLLIN, .data.u64 = mark};

	if (epoll_ctl(e->epoll, EPOLL_CTL_ADD, fd, &ev)) {
		perror("engine: epoll");
		exit(1);
	}
}

static int listen_at(char *address)
{
	struct addrinfo hints = {.ai_flags = AI_NUMERICHOST, .ai_socktype = SOCK_STREAM}, *to = NULL;
	char *port = strrchr(address, ':');
	struct sockaddr_in bound;
	socklen_t n = sizeof bound;
	int fd = -1, one = 1;

	if (!port)
		return -1;
	*port++ = 0;
	if (getaddrinfo(address, port, &hints, &to))
		return -1;
	fd = socket(to->ai_family, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0);
	(void)setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &one, sizeof one);
	if (bind(fd, to->ai_addr, to->ai_addrlen) || listen(fd, 4096) ||
	    getsockname(fd, (struct sockaddr *)&bound, &n)) {
		perror("engine: listen");
		exit(1);
	}
	freeaddrinfo(to);
	printf("listening %u\n", (unsigned)ntohs(bound.sin_port));
	return fd;
}

int main(int argc, char **argv)
{
	static const struct option longs[] = {{"listen", 1, NULL, 'l'}, {"kind", 1, NULL, 'k'},
					      {"slots", 1, NULL, 'n'},	{"version", 1, NULL, 'v'},
					      {"socket", 1, NULL, 's'}, {"checkpoint", 1, NULL, 'c'},
					      {"address", 1, NULL, 'a'}, {"opaque", 1, NULL, 'o'},
					      {"keeps-kv-cache", 0, NULL, 'K'}, {"converts-to", 1, NULL, 'C'},
					      {"metrics", 0, NULL, 'm'}, {NULL, 0, NULL, 0}};
	static struct engine e = {.slots = CONNS_MAX, .slower = 1, .label = "default"};
	char *at = NULL, *socket = NULL, *checkpoint = NULL, *address = NULL, *opaque = NULL, *converts_to = NULL;
	int c, go_on = 1, keeps_kv_cache = 0;

	while ((c = getopt_long(argc, argv, "", longs, NULL)) != -1)
		switch (c) {
		case 'l':
			at = optarg;
			break;
		case 'k':
			e.kind = optarg[0] == 'v' ? VLLM : optarg[0] == 's' ? SGLANG : GENERIC;
			break;
		case 'n':
			e.slots = strtoull(optarg, NULL, 10);
			break;
		case 'v':
			e.version = strtoull(optarg, NULL, 10);
			break;
		case 's':
			socket = optarg;
			break;
		case 'c':
			checkpoint = optarg;
			break;
		case 'a':
			address = optarg;
			break;
		case 'o':
			opaque = optarg;
			break;
		case 'C':
			converts_to = optarg;
			break;
		case 'm':
			e.has_metrics = 1;
			break;
		case 'K':
			keeps_kv_cache = 1;
			break;
		default:
			return 2;
		}
	(void)signal(SIGPIPE, SIG_IGN);
	(void)prctl(PR_SET_TIMERSLACK, 1);
	gw_heap_init(&e.due);
	e.epoll = epoll_create1(EPOLL_CLOEXEC);
	if (socket) {
		e.weights = weights_attach(socket, checkpoint, address, opaque, keeps_kv_cache, converts_to);
		if (!e.weights)
			return 1;
		watch(&e, weights_fd(e.weights), WEIGHTS);
	}
	e.listener = at ? listen_at(at) : -1;
	if (e.listener < 0) {
		(void)fprintf(stderr, "engine: see tests/gate/engine.h for its options\n");
		return 2;
	}
	watch(&e, e.listener, LISTENER);
	watch(&e, STDIN_FILENO, INPUT);
	(void)fflush(stdout);
	while (go_on)
		turn(&e, &go_on);
	for (uint32_t i = 0; i < e.conn_n; i++)
		if (e.conns[i])
			conn_drop(&e, e.conns[i]);
	gw_heap_free(&e.due);
	weights_free(e.weights);
	return 0;
}
