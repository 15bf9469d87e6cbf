/*
 * A distance between networks: what the kernel routes into a TUN device comes out of it again some time later, in the same
 * order. For kernels without netem; a proxy would hide the round trip, since it answers in the other end's place.
 *
 *     ip tuntap add dev NAME mode tun vnet_hdr; delay NAME MILLISECONDS [PERCENT-LOST]
 *
 * Packets stay as the kernel gives them, up to 64 KiB at a time (VNET_HDR), so that a fast border costs little processor time.
 * How many wait is bounded by who sends: the borders before it are capped.
 *
 * A packet that is given back is answered within the same call, so reading and writing take turns: else the answers to a
 * backlog would wait unread, and be late or lost.
 */
#include <errno.h>
#include <fcntl.h>
#include <linux/if.h>
#include <linux/if_tun.h>
#include <linux/virtio_net.h>
#include <poll.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/resource.h>
#include <time.h>
#include <unistd.h>

enum { PACKET_MAX = 65536 + 256, PACKETS_A_TURN = 16, TICK_NS = 1000000 };

struct packet {
	struct packet *next;
	uint64_t due_ns;
	size_t n;
	uint8_t bytes[];
};

static struct packet *first, **last = &first;
static double loss; /* of each packet that a wire would carry */

static void die(const char *what)
{
	(void)fprintf(stderr, "delay: %s: %s\n", what, strerror(errno));
	exit(1);
}

static uint64_t now_ns(void)
{
	struct timespec t;

	(void)clock_gettime(CLOCK_MONOTONIC, &t);
	return (uint64_t)t.tv_sec * 1000000000 + (uint64_t)t.tv_nsec;
}

static int open_device(const char *name)
{
	struct ifreq r = {.ifr_flags = IFF_TUN | IFF_NO_PI | IFF_VNET_HDR};
	int fd = open("/dev/net/tun", O_RDWR | O_NONBLOCK | O_CLOEXEC);

	if (fd < 0)
		die("/dev/net/tun");
	(void)snprintf(r.ifr_name, sizeof r.ifr_name, "%s", name);
	if (ioctl(fd, TUNSETIFF, &r) || ioctl(fd, TUNSETOFFLOAD, TUN_F_CSUM | TUN_F_TSO4 | TUN_F_TSO6))
		die(name);
	return fd;
}

/* Returns how many bytes are left. A packet that stands for several segments loses only its last one, so its IPv4 header
 * is corrected. Its TCP checksum has not been computed yet. */
static size_t lose_some(uint8_t *packet, size_t n)
{
	uint8_t *ip = packet + sizeof(struct virtio_net_hdr);
	size_t total = n - sizeof(struct virtio_net_hdr), ip_bytes = 4u * (ip[0] & 15u), payload = 0, segments = 1;
	struct virtio_net_hdr offload;
	uint32_t sum = 0;

	memcpy(&offload, packet, sizeof offload);
	if (offload.gso_type == VIRTIO_NET_HDR_GSO_TCPV4) {
		payload = total - ip_bytes - 4u * (ip[ip_bytes + 12] >> 4);
		segments = (payload + offload.gso_size - 1) / offload.gso_size;
	}
	if (drand48() >= loss * (double)segments)
		return n;
	if (segments == 1)
		return 0;
	total -= payload - (segments - 1) * offload.gso_size;
	ip[2] = (uint8_t)(total >> 8);
	ip[3] = (uint8_t)total;
	ip[10] = ip[11] = 0;
	for (size_t i = 0; i < ip_bytes; i += 2)
		sum += (uint32_t)ip[i] << 8 | ip[i + 1];
	while (sum >> 16)
		sum = (sum & 0xffff) + (sum >> 16);
	ip[10] = (uint8_t)(~sum >> 8);
	ip[11] = (uint8_t)~sum;
	return sizeof offload + total;
}

/* 0 when there is nothing to read. */
static int take(int fd, uint64_t delay_ns)
{
	static uint8_t buf[PACKET_MAX];
	ssize_t n = read(fd, buf, sizeof buf);
	struct packet *p;

	if (n <= 0)
		return 0;
	if (loss > 0 && !(n = (ssize_t)lose_some(buf, (size_t)n)))
		return 1;
	p = malloc(sizeof *p + (size_t)n);
	if (!p)
		die("memory");
	p->next = NULL;
	p->due_ns = now_ns() + delay_ns;
	p->n = (size_t)n;
	memcpy(p->bytes, buf, (size_t)n);
	*last = p;
	last = &p->next;
	return 1;
}

static void give_due(int fd)
{
	for (int i = 0; i < PACKETS_A_TURN && first && first->due_ns <= now_ns(); i++) {
		struct packet *p = first;

		if (write(fd, p->bytes, p->n) < 0 && errno != EINVAL && errno != EIO)
			die("write");
		first = p->next;
		if (!first)
			last = &first;
		free(p);
	}
}

/* While packets are on their way it looks once a tick: to be woken for each would cost more than to pass it on. */
static void rest(int fd)
{
	if (!first)
		(void)poll(&(struct pollfd){.fd = fd, .events = POLLIN}, 1, -1);
	else if (first->due_ns > now_ns())
		(void)nanosleep(&(struct timespec){.tv_nsec = TICK_NS}, NULL);
}

int main(int argc, char **argv)
{
	uint64_t delay_ns = argc == 3 || argc == 4 ? (uint64_t)(atof(argv[2]) * 1e6) : 0;
	int fd;

	if (!delay_ns)
		return fprintf(stderr, "usage: delay DEVICE MILLISECONDS [PERCENT-LOST]\n"), 2;
	loss = argc == 4 ? atof(argv[3]) / 100 : 0;
	fd = open_device(argv[1]);
	(void)setpriority(PRIO_PROCESS, 0, -20); /* where it may: a network does not wait for its hosts' processors */
	for (;;) {
		rest(fd);
		while (take(fd, delay_ns))
			;
		give_due(fd);
	}
}
