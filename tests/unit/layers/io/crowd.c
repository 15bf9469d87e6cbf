#include "crowd.h"

#include <arpa/inet.h>
#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/socket.h>
#include <unistd.h>

static const uint8_t greeting[64] = {0xff, 0, 0, 0, 0, 0, 0, 0, 1, 0x7f, 3, 0, 'C', 'U', 'R', 'V', 'E'};

int crowd_begin(struct crowd *c, size_t n, const char *to, const char *from, size_t frame, unsigned pause_ms)
{
	const char *colon = strrchr(to, ':');
	char host[INET_ADDRSTRLEN] = "";
	uint8_t *head;

	memset(c, 0, sizeof *c);
	c->n = n;
	c->pause_ns = pause_ms * 1000000ull;
	c->from = c->to = (struct sockaddr_in){.sin_family = AF_INET};
	c->from.sin_addr.s_addr = inet_addr(from);
	if (colon && (size_t)(colon - to) < sizeof host)
		memcpy(host, to, (size_t)(colon - to));
	c->to.sin_addr.s_addr = inet_addr(host);
	c->to.sin_port = htons((uint16_t)(colon ? atoi(colon + 1) : 0));
	c->bytes_n = sizeof greeting + 9 + frame - 1;
	c->bytes = calloc(1, c->bytes_n);
	c->v = calloc(n, sizeof *c->v);
	c->epoll = epoll_create1(EPOLL_CLOEXEC);
	if (!c->bytes || !c->v || c->epoll < 0) {
		crowd_end(c);
		return -1;
	}
	memcpy(c->bytes, greeting, sizeof greeting);
	head = c->bytes + sizeof greeting;
	head[0] = 6; /* a long command, as those of a handshake are */
	for (int i = 0; i < 8; i++)
		head[1 + i] = (uint8_t)((uint64_t)frame >> (56 - 8 * i));
	for (size_t i = 0; i < n; i++)
		c->v[i].fd = -1;
	return 0;
}

static void open_one(struct crowd *c, size_t i)
{
	struct epoll_event e = {.events = EPOLLOUT | EPOLLRDHUP, .data.u64 = i};
	int fd = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0);

	if (fd < 0)
		return;
	if (bind(fd, (struct sockaddr *)&c->from, sizeof c->from) ||
	    (connect(fd, (struct sockaddr *)&c->to, sizeof c->to) && errno != EINPROGRESS) ||
	    epoll_ctl(c->epoll, EPOLL_CTL_ADD, fd, &e)) {
		(void)close(fd);
		return;
	}
	c->v[i] = (struct crowd_one){.fd = fd};
	c->opened++;
}

static void drop_one(struct crowd *c, struct crowd_one *o, uint64_t now_ns)
{
	(void)close(o->fd);
	*o = (struct crowd_one){.fd = -1, .back_ns = now_ns + c->pause_ns};
	c->dropped++;
}

static void go_on(struct crowd *c, size_t i, uint32_t events, uint64_t now_ns)
{
	struct crowd_one *o = &c->v[i];
	struct epoll_event quiet = {.events = EPOLLRDHUP, .data.u64 = i};
	ssize_t n = 0;

	if (!(events & (EPOLLRDHUP | EPOLLHUP | EPOLLERR)))
		n = send(o->fd, c->bytes + o->sent, c->bytes_n - o->sent, MSG_NOSIGNAL);
	if (n > 0)
		o->sent += (size_t)n;
	else if (n == 0 || errno != EAGAIN)
		drop_one(c, o, now_ns);
	if (o->sent == c->bytes_n)
		(void)epoll_ctl(c->epoll, EPOLL_CTL_MOD, o->fd, &quiet);
}

void crowd_turn(struct crowd *c, uint64_t now_ns)
{
	struct epoll_event e[256];
	int n = epoll_wait(c->epoll, e, sizeof e / sizeof e[0], 0);

	for (int i = 0; i < n; i++)
		go_on(c, e[i].data.u64, e[i].events, now_ns);
	for (size_t i = 0; i < c->n; i++)
		if (c->v[i].fd < 0 && now_ns >= c->v[i].back_ns)
			open_one(c, i);
}

void crowd_end(struct crowd *c)
{
	for (size_t i = 0; c->v && i < c->n; i++)
		if (c->v[i].fd >= 0)
			(void)close(c->v[i].fd);
	if (c->epoll >= 0)
		(void)close(c->epoll);
	free(c->v);
	free(c->bytes);
	memset(c, 0, sizeof *c);
	c->epoll = -1;
}
