/*
 * Strangers by the thousand: plain TCP clients of a ZeroMQ socket that each send a greeting and a frame of the full
 * size but for its last byte, and then hold on. One that is dropped comes back after a pause. One thread; nothing here
 * waits.
 */
#ifndef GW_TESTS_UNIT_CROWD_H
#define GW_TESTS_UNIT_CROWD_H

#include <netinet/in.h>
#include <stddef.h>
#include <stdint.h>

struct crowd_one {
	int fd; /* -1: not there */
	uint64_t back_ns;
	size_t sent;
};

struct crowd {
	struct crowd_one *v;
	size_t n;
	int epoll;
	struct sockaddr_in from, to;
	uint8_t *bytes; /* what each sends */
	size_t bytes_n;
	uint64_t pause_ns;
	uint64_t opened, dropped;
};

/* To "address:port", IPv4, from an address of this machine. 0, or -1 without memory. */
int crowd_begin(struct crowd *c, size_t n, const char *to, const char *from, size_t frame, unsigned pause_ms);
void crowd_turn(struct crowd *c, uint64_t now_ns);
void crowd_end(struct crowd *c);

#endif
