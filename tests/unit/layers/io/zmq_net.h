/* What tests of io/zmq share. */
#ifndef GW_TESTS_UNIT_ZMQ_NET_H
#define GW_TESTS_UNIT_ZMQ_NET_H

#include <arpa/inet.h>
#include <errno.h>
#include <fcntl.h>
#include <netinet/in.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "tests/unit/support/unit.h"
#include "io/os/clock.h"
#include "io/os/threads/loop.h"

enum { WAIT_MS = 10000 };

TCase *zmq_join_case(void);
TCase *zmq_crowd_case(void);

/* Turns the loop until the condition holds. */
#define TURN_UNTIL(loop, condition) TURN_WITHIN(loop, WAIT_MS, condition)
#define TURN_WITHIN(loop, ms, condition) \
	do { \
		uint64_t end_ = gw_clock_mono_ns() + (ms) * 1000000ull; \
		while (!(condition)) { \
			ck_assert_msg(gw_clock_mono_ns() < end_, "waited in vain for " #condition); \
			ck_assert_int_eq(gw_loop_turn((loop), 10), 0); \
		} \
	} while (0)

static inline int tcp_to(const char *address)
{
	struct sockaddr_in in = {.sin_family = AF_INET};
	const char *colon = strrchr(address, ':');
	int fd = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);

	ck_assert_ptr_nonnull(colon);
	in.sin_port = htons((uint16_t)strtol(colon + 1, nullptr, 10));
	in.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
	ck_assert_int_eq(connect(fd, (struct sockaddr *)&in, sizeof in), 0);
	return fd;
}

/* The other side has closed. */
static inline int is_closed(int fd)
{
	char buf[256];
	ssize_t n = recv(fd, buf, sizeof buf, MSG_DONTWAIT);

	return n == 0 || (n < 0 && errno != EAGAIN);
}

static inline int descriptors(void)
{
	int n = 0;

	for (int fd = 0; fd < 1024; fd++)
		n += fcntl(fd, F_GETFD) >= 0;
	return n;
}

/* The loop does not turn meanwhile: libzmq reads what its queue takes, and then learns of the reset. */
static inline void reset_unheard(int fd)
{
	const struct linger reset = {.l_onoff = 1};

	(void)usleep(300000);
	ck_assert(!setsockopt(fd, SOL_SOCKET, SO_LINGER, &reset, sizeof reset) && !close(fd));
	(void)usleep(100000);
}

#endif
