/*
 * crowd ADDRESS CONNECTIONS FRAME PAUSE_MS [ADDRESS CONNECTIONS FRAME PAUSE_MS …]: strangers at ZeroMQ sockets of this
 * machine (tests/unit/layers/io/crowd.h), until it is told to end; then says how many connections were opened, and dropped by the
 * other side.
 */
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/resource.h>
#include <unistd.h>

#include "tests/unit/layers/io/crowd.h"
#include "io/os/clock.h"

enum { CROWDS_MAX = 8 };

static volatile sig_atomic_t stop;

static void on_signal(int number)
{
	(void)number;
	stop = 1;
}

int main(int argc, char **argv)
{
	struct rlimit files;
	struct crowd c[CROWDS_MAX];
	int n = (argc - 1) / 4;
	uint64_t opened = 0, dropped = 0;

	if (n < 1 || n > CROWDS_MAX || argc != 1 + 4 * n || getrlimit(RLIMIT_NOFILE, &files))
		return 2;
	files.rlim_cur = files.rlim_max;
	(void)setrlimit(RLIMIT_NOFILE, &files);
	(void)signal(SIGTERM, on_signal);
	for (int i = 0; i < n; i++) {
		char **a = argv + 1 + 4 * i;

		if (crowd_begin(&c[i], strtoul(a[1], NULL, 10), a[0], "127.0.0.1", strtoul(a[2], NULL, 10),
				(unsigned)strtoul(a[3], NULL, 10)))
			return 1;
	}
	while (!stop) {
		for (int i = 0; i < n; i++)
			crowd_turn(&c[i], gw_clock_mono_ns());
		(void)usleep(1000);
	}
	for (int i = 0; i < n; i++) {
		opened += c[i].opened;
		dropped += c[i].dropped;
		crowd_end(&c[i]);
	}
	return printf("opened=%llu dropped=%llu\n", (unsigned long long)opened, (unsigned long long)dropped) < 0;
}
