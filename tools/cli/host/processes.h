/* What /proc says about the processes of an engine. */
#ifndef GW_TOOLS_HOST_PROCESSES_H
#define GW_TOOLS_HOST_PROCESSES_H

#include <stdint.h>
#include <sys/types.h>

/* Sums over a process and all of its descendants, including those that have ended. */
struct usage {
	uint64_t processor_ns, ended_processor_ns, read_bytes;
	int is_runnable; /* One wants a processor. On an overloaded machine it may get almost no time. */
};

struct usage usage_of(pid_t engine);

enum { ROSTER_MAX = 512 };

/* The processes that an engine had when it attached. Its workers are among them, and later compiler runs are not. */
struct roster {
	pid_t pids[ROSTER_MAX];
	unsigned n;
	bool was_attached;
};

/* Returns whether one has ended since the last call, whether or not its parent has noticed. */
bool roster_follow(struct roster *r, pid_t engine, bool is_attached, bool is_loading);

#endif
