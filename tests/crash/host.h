/*
 * A whole host (daemon/core.h) whose state folder lies on a disk that forgets: a trainer host that also has a checkpoint folder
 * for engines. Its sockets are real, in a folder of their own, so that several can live at once, one started from what a
 * crash left of the other.
 */
#ifndef GW_TESTS_CRASH_HOST_H
#define GW_TESTS_CRASH_HOST_H

#include <stdatomic.h>

#include "tests/unit/layers/daemon/daemon_world.h"
#include "crash_fs.h"
#include "daemon/core_inside.h"

enum { HOST_VERSIONS = 6 };

struct host {
	struct crash_fs *disk;
	struct gw_fs *fs;
	struct gw_config cfg;
	struct gw_loop *loop;
	struct gw_core *core;
	struct gw_diag why;
	int lacks_tables; /* it may have none of CURRENT: its disk refused to give one */
};

/* What the outside world was told; a host that starts again must live up to it. */
struct host_told {
	atomic_int joined, revoked, met; /* a revocation; a member that came */
	atomic_int folder;               /* an engine may start from CURRENT */
	atomic_ullong published;         /* versions: 0 to published - 1 */
	atomic_ullong sequence;          /* of the last head */
};

/* Keys, folders for sockets, and the versions v0, v1 … of a small model; once a test. */
void host_setup(void);
void host_teardown(void);
/* A disk with the versions in it, the root and the release key, as an operator puts them there. */
struct crash_fs *host_disk(uint64_t seed);

/* `place` tells apart hosts that live at the same time. Those from HOST_FOLLOWS on publish nothing, and only HOST_SERVES of them keeps a
 * checkpoint for engines. 0, or why not in h->why. */
enum { HOST_FOLLOWS = 2, HOST_SERVES = 3 };
int host_join(struct host *h, struct crash_fs *disk, unsigned place);
/* The same by asking a host that runs at place 0 (and must turn meanwhile), as one that has nothing but a token. */
int host_join_by(struct host *h, struct crash_fs *disk, unsigned place, const struct host *asked);
int host_start(struct host *h, struct crash_fs *disk, unsigned place);
void host_stop(struct host *h);

/* The next version, v`n`; told may be NULL. */
int host_publish(struct host *h, unsigned n, int anchor, struct host_told *told);
/* Whether its own board has a head, and what the head names. */
int host_announces(const struct host *h);
/* Half a minute passes: what the host does from time to time is done. */
void host_pass(struct host *h);
/* Turns the loop until nothing is under way on workers, and CURRENT is there. */
void host_settle(struct host *h, struct host_told *told);
/* Another host is revoked; another one comes in. */
int host_revoke(struct host *h, struct host_told *told);
int host_meet(struct host *h, struct host_told *told);
/* One hears of the other, as by gossip. */
void host_introduce(struct host *h, const struct host *other);
/* Checks its mirror, and returns the newest version there. */
uint64_t host_mirrored(struct host *h);
/* Holds the host against what was told. */
void host_check(struct host *h, const struct host_told *told);
/* What it would send to others is right, or refused. */
void host_check_served(struct host *h);

/* Of a long list of cases one in so many is tried, from a random one on; all where CRASH_STATES is set. */
uint64_t host_stride(uint64_t usual);

#endif
