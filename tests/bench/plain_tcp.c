/*
 * The ceiling of bench-border: bursts over standing TCP connections, without encryption, hashing or a disk.
 *
 *     plain_tcp receive ADDRESS PORT LANES    reads a size on each line, and prints the time when that many bytes have
 * come plain_tcp send ADDRESS PORT LANES       reads a size on each line, prints the time, and sends that many bytes
 *
 * Both print one line when they are ready. The next block goes to whichever lane is writable, and TCP_NOTSENT_LOWAT
 * keeps little waiting in each, so that a slow lane holds up little. The route chooses the congestion control.
 */
#include <arpa/inet.h>
#include <err.h>
#include <errno.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

enum { LANES_MAX = 256, BLOCK_BYTES = 32768 };

static struct pollfd lanes[LANES_MAX];
static nfds_t lane_count;

static void print_time(void)
{
	struct timespec t;

	(void)clock_gettime(CLOCK_REALTIME, &t);
	(void)printf("%lld.%09ld\n", (long long)t.tv_sec, t.tv_nsec);
	(void)fflush(stdout);
}

static void set_option(int fd, int level, int name, int value)
{
	if (setsockopt(fd, level, name, &value, sizeof value))
		err(1, "setsockopt");
}

static void accept_lanes(const struct sockaddr_in *at)
{
	const int listener = socket(AF_INET, SOCK_STREAM, 0);

	set_option(listener, SOL_SOCKET, SO_REUSEADDR, 1);
	if (bind(listener, (const struct sockaddr *)at, sizeof *at) || listen(listener, LANES_MAX))
		err(1, "cannot listen");
	print_time();
	for (nfds_t i = 0; i < lane_count; i++)
		lanes[i] = (struct pollfd){accept(listener, NULL, NULL), POLLIN, 0};
}

static void connect_lanes(const struct sockaddr_in *at)
{
	for (nfds_t i = 0; i < lane_count; i++) {
		lanes[i] = (struct pollfd){socket(AF_INET, SOCK_STREAM | SOCK_NONBLOCK, 0), POLLOUT, 0};
		set_option(lanes[i].fd, IPPROTO_TCP, TCP_NOTSENT_LOWAT, BLOCK_BYTES);
		set_option(lanes[i].fd, IPPROTO_TCP, TCP_NODELAY, 1);
		if (connect(lanes[i].fd, (const struct sockaddr *)at, sizeof *at) && errno != EINPROGRESS)
			err(1, "cannot connect");
	}
	for (nfds_t i = 0; i < lane_count; i++)
		(void)poll(&lanes[i], 1, -1);
	print_time();
}

static void move_bytes(long left, int sends)
{
	static char block[1 << 20];

	while (left > 0 && poll(lanes, lane_count, -1) > 0) {
		for (nfds_t i = 0; i < lane_count && left > 0; i++) {
			const size_t size = left < BLOCK_BYTES ? (size_t)left : BLOCK_BYTES;
			ssize_t n;

			if (!lanes[i].revents)
				continue;
			n = sends ? send(lanes[i].fd, block, size, MSG_DONTWAIT)
				  : recv(lanes[i].fd, block, sizeof block, MSG_DONTWAIT);
			if (!n || lanes[i].revents & (POLLERR | POLLHUP | POLLNVAL))
				errx(1, "a connection has ended");
			left -= n > 0 ? n : 0;
		}
	}
}

int main(int argc, char **argv)
{
	struct sockaddr_in at = {.sin_family = AF_INET};
	char line[32];
	int sends;

	lane_count = argc == 5 ? strtoul(argv[4], NULL, 10) : 0;
	if (!lane_count || lane_count > LANES_MAX || inet_pton(AF_INET, argv[2], &at.sin_addr) != 1)
		errx(2, "usage: plain_tcp send|receive ADDRESS PORT LANES");
	at.sin_port = htons((uint16_t)strtoul(argv[3], NULL, 10));
	sends = !strcmp(argv[1], "send");
	(sends ? connect_lanes : accept_lanes)(&at);
	while (fgets(line, sizeof line, stdin)) {
		if (sends)
			print_time();
		move_bytes(strtol(line, NULL, 10), sends);
		if (!sends)
			print_time();
	}
	return 0;
}
