/* Apart from guard.c because <linux/tcp.h> and <netinet/tcp.h> exclude each other. */
#include <arpa/inet.h>
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <linux/sock_diag.h>
#include <linux/tcp.h>
#include <netdb.h>
#include <poll.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/random.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/num.h"
#include "io/os/files/fs_os.h"
#include "io/zmq/tcp.h"

#define LONG_PATH_NS 5000000ull /* the shortest round trip of a long path */

/* A label is stored as a receive timeout of that many seconds more than this. No socket here blocks, so it has no effect. */
enum { LABEL_BASE_S = 1 << 20 };

void gw_tcp_set_label(int fd, unsigned label)
{
	const struct timeval t = {.tv_sec = (time_t)LABEL_BASE_S + label};

	(void)setsockopt(fd, SOL_SOCKET, SO_RCVTIMEO, &t, sizeof t);
}

unsigned gw_tcp_label(int fd)
{
	struct timeval t = {0};
	socklen_t n = sizeof t;

	return !getsockopt(fd, SOL_SOCKET, SO_RCVTIMEO, &t, &n) && t.tv_sec > LABEL_BASE_S ? (unsigned)(t.tv_sec - LABEL_BASE_S) : 0;
}

void gw_tcp_each_labelled(void (*visit)(void *ctx, int fd, unsigned label), void *ctx)
{
	DIR *all = opendir("/proc/self/fd");

	if (!all)
		return;
	for (const struct dirent *e; (e = readdir(all));) {
		const int fd = (int)strtol(e->d_name, NULL, 10);
		const unsigned label = gw_tcp_label(fd);

		if (label)
			visit(ctx, fd, label);
	}
	(void)closedir(all);
}

int gw_tcp_consumed(int fd, uint64_t *bytes)
{
	struct tcp_info info;
	socklen_t n = sizeof info;
	int unread = 0;

	memset(&info, 0, sizeof info);
	if (getsockopt(fd, IPPROTO_TCP, TCP_INFO, &info, &n) ||
	    n < offsetof(struct tcp_info, tcpi_bytes_received) + sizeof info.tcpi_bytes_received)
		return GW_EUNSUP;
	/* What still lies in the kernel is the kernel's to bound. */
	if (ioctl(fd, FIONREAD, &unread) || unread < 0)
		unread = 0;
	*bytes = info.tcpi_bytes_received;
	*bytes -= (uint64_t)unread < *bytes ? (uint64_t)unread : *bytes;
	return 0;
}

struct gw_tcp_path gw_tcp_path(int fd)
{
	struct tcp_info info = {0};
	char control[16] = "";
	socklen_t n = sizeof info;

	if (getsockopt(fd, IPPROTO_TCP, TCP_INFO, &info, &n) || info.tcpi_min_rtt == UINT32_MAX)
		return (struct gw_tcp_path){0};
	(void)getsockopt(fd, IPPROTO_TCP, TCP_CONGESTION, control, &(socklen_t){sizeof control - 1});
	/* The kernel measures the round trip separately for sending and for receiving. */
	return (struct gw_tcp_path){1000ull * info.tcpi_min_rtt, 1000 * gw_max_u64(info.tcpi_rtt, info.tcpi_rcv_rtt),
				    (uint64_t)info.tcpi_total_retrans + info.tcpi_rcv_ooopack,
				    !strncmp(control, "bbr", strlen("bbr"))};
}

void gw_tcp_tune(int fd)
{
	const int is_long = gw_tcp_path(fd).min_round_trip_ns >= LONG_PATH_NS;
	const int unsent_bytes = is_long ? 64 << 10 : 256 << 10;

	if (is_long)
		(void)setsockopt(fd, IPPROTO_TCP, TCP_CONGESTION, "bbr", sizeof "bbr" - 1);
	(void)setsockopt(fd, IPPROTO_TCP, TCP_NOTSENT_LOWAT, &unsent_bytes, sizeof unsent_bytes);
}

/* What is left of a limit when a sixteenth of it is kept free. */
static uint64_t room_below(uint64_t limit, uint64_t used)
{
	return gw_max_u64(limit - limit / 16, used) - used;
}

size_t gw_tcp_send_room(int fd)
{
	enum { QUEUES_PER_S = 200 }; /* 5 ms of data may wait unsent. */
	uint32_t memory[SK_MEMINFO_VARS];
	struct tcp_info info = {0};
	socklen_t info_n = sizeof info, memory_n = sizeof memory;
	uint64_t room, queued;

	if (getsockopt(fd, IPPROTO_TCP, TCP_INFO, &info, &info_n) || 1000ull * info.tcpi_min_rtt < LONG_PATH_NS ||
	    getsockopt(fd, SOL_SOCKET, SO_MEMINFO, memory, &memory_n))
		return SIZE_MAX;
	queued = info.tcpi_notsent_bytes + (uint64_t)info.tcpi_unacked * info.tcpi_snd_mss;
	room = room_below(info.tcpi_pacing_rate / QUEUES_PER_S + info.tcpi_snd_mss, info.tcpi_notsent_bytes);
	room = gw_min_u64(room, room_below(memory[SK_MEMINFO_SNDBUF], memory[SK_MEMINFO_WMEM_QUEUED]));
	/* This exceeds the congestion window a little, because an algorithm learns only from a window that is full. */
	room = gw_min_u64(room, gw_max_u64((info.tcpi_snd_cwnd + 2ull) * info.tcpi_snd_mss, queued) - queued);
	if (info.tcpi_snd_wnd) /* Linux reports it from 5.4 on. */
		room = gw_min_u64(room, room_below(info.tcpi_snd_wnd, queued));
	/* The kernel enlarges a send buffer only after somebody has found it full. */
	if (!room)
		(void)poll(&(struct pollfd){.fd = fd, .events = POLLOUT}, 1, 0);
	return room;
}

void gw_tcp_keep_alive(int fd)
{
	static const int options[][2] = {{TCP_KEEPIDLE, 5}, {TCP_KEEPINTVL, 5}, {TCP_KEEPCNT, 2}, {TCP_USER_TIMEOUT, 15000}};

	(void)setsockopt(fd, SOL_SOCKET, SO_KEEPALIVE, &(int){1}, sizeof(int));
	for (size_t i = 0; i < sizeof options / sizeof options[0]; i++)
		(void)setsockopt(fd, IPPROTO_TCP, options[i][0], &options[i][1], sizeof(int));
}

uint64_t gw_tcp_number(int fd)
{
	struct stat s;

	/* The inode is known everywhere, whereas qemu's user mode refuses SO_COOKIE. */
	return !fstat(fd, &s) && S_ISSOCK(s.st_mode) ? s.st_ino : 0;
}

/* An IPv4 address also where it came to a socket of both families. */
static void take_address(const struct sockaddr_storage *a, struct gw_tcp_end *out)
{
	const struct sockaddr_in6 *six = (const struct sockaddr_in6 *)a;
	const void *four = a->ss_family == AF_INET ? (const void *)&((const struct sockaddr_in *)a)->sin_addr
						   : (const void *)&six->sin6_addr.s6_addr[12];

	if (a->ss_family == AF_INET || IN6_IS_ADDR_V4MAPPED(&six->sin6_addr)) {
		memcpy(out->network, four, 4);
		(void)inet_ntop(AF_INET, four, out->address, sizeof out->address);
	} else {
		out->six = 1;
		memcpy(out->network, &six->sin6_addr, sizeof out->network);
		(void)inet_ntop(AF_INET6, &six->sin6_addr, out->address, sizeof out->address);
	}
}

int gw_tcp_other_end(int fd, struct gw_tcp_end *out)
{
	struct sockaddr_storage here = {0}, there = {0};
	socklen_t n = sizeof here, m = sizeof there;

	memset(out, 0, sizeof *out);
	out->socket = gw_tcp_number(fd);
	if (!out->socket || getsockname(fd, (struct sockaddr *)&here, &n) ||
	    getpeername(fd, (struct sockaddr *)&there, &m) ||
	    (there.ss_family != AF_INET && there.ss_family != AF_INET6))
		return GW_ECLOSED;
	/* In the same place for both families. */
	out->port = ntohs(((const struct sockaddr_in *)&here)->sin_port);
	take_address(&there, out);
	return 0;
}

int gw_tcp_hold(int fd, uint64_t socket)
{
	/* First, so that nobody can make it another socket's after the look. */
	int own = socket ? fcntl(fd, F_DUPFD_CLOEXEC, 0) : -1;

	if (own < 0 || gw_tcp_number(own) == socket)
		return own;
	(void)close(own);
	return -1;
}

int gw_tcp_shutdown(int fd, uint64_t socket)
{
	int own = gw_tcp_hold(fd, socket);

	if (own < 0)
		return 0;
	(void)shutdown(own, SHUT_RDWR);
	(void)close(own);
	return 1;
}

int gw_tcp_farewell(int fd)
{
	static const uint8_t too_long[] = {0x02, 0x7f, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff}; /* a ZMTP frame's head */

	return send(fd, too_long, sizeof too_long, MSG_DONTWAIT | MSG_NOSIGNAL) == sizeof too_long ? 0 : GW_ECLOSED;
}

/* As a socket of that family names it. */
static void put_network(struct tcp_md5sig *s, int family, const struct gw_tcp_end *from)
{
	struct sockaddr_in four = {.sin_family = AF_INET};
	struct sockaddr_in6 six = {.sin6_family = AF_INET6};

	s->tcpm_flags = TCP_MD5SIG_FLAG_PREFIX;
	s->tcpm_prefixlen = from->six ? 64 : 32;
	if (family == AF_INET) {
		memcpy(&four.sin_addr, from->network, 4);
		memcpy(&s->tcpm_addr, &four, sizeof four);
		return;
	}
	if (from->six) {
		memcpy(&six.sin6_addr, from->network, sizeof from->network);
	} else {
		memset(&six.sin6_addr.s6_addr[10], 0xff, 2);
		memcpy(&six.sin6_addr.s6_addr[12], from->network, 4);
	}
	memcpy(&s->tcpm_addr, &six, sizeof six);
}

int gw_tcp_ignore(int listener, const struct gw_tcp_end *from, int ignore)
{
	struct tcp_md5sig s = {.tcpm_keylen = ignore ? 16 : 0};
	int family;
	socklen_t n = sizeof family;

	if (getsockopt(listener, SOL_SOCKET, SO_DOMAIN, &family, &n) ||
	    (ignore && getrandom(s.tcpm_key, s.tcpm_keylen, 0) < 0))
		return gw_err_from_errno(errno);
	put_network(&s, family, from);
	return setsockopt(listener, IPPROTO_TCP, TCP_MD5SIG_EXT, &s, sizeof s) ? gw_err_from_errno(errno) : 0;
}

uint64_t gw_wire_bytes(size_t n)
{
	return n + 64;
}

uint64_t gw_undelivered_max(const struct gw_net_limits *l)
{
	return (uint64_t)(l->messages + 1) * gw_wire_bytes(l->message_bytes);
}

/* 64 bytes a second: what a peer's heartbeats, if it sends any, may add. */
uint64_t gw_undelivered_allowed(uint64_t max, uint64_t age_ns)
{
	return max + (1 << 20) + age_ns / 1000000000 * 64;
}

int gw_tcp_own_address(int fd, char out[46])
{
	static const char mapped[] = "::ffff:";
	struct sockaddr_storage at;
	socklen_t n = sizeof at;

	if (getsockname(fd, (struct sockaddr *)&at, &n) ||
	    getnameinfo((struct sockaddr *)&at, n, out, 46, NULL, 0, NI_NUMERICHOST))
		return GW_ECLOSED;
	if (!strncmp(out, mapped, strlen(mapped)) && strchr(out, '.'))
		memmove(out, out + strlen(mapped), strlen(out) - strlen(mapped) + 1);
	return 0;
}
