/* The phases through which a version passes on a host, and what the daemon used in each (proto/HEALTH.md). */
#ifndef GW_REPORT_PHASES_H
#define GW_REPORT_PHASES_H

#include <stdint.h>

/* These numbers are stored and sent, so a new phase goes at the end. */
enum gw_phase {
	/* On the trainer's host. */
	GW_PHASE_WAITING,
	GW_PHASE_LOADING,
	GW_PHASE_COMPARING,
	GW_PHASE_ENCODING,
	GW_PHASE_STORING,
	GW_PHASE_ANNOUNCING,
	GW_PHASE_ADVANCING,
	/* On the hosts that follow it. */
	GW_PHASE_FETCHING,
	GW_PHASE_STAGING,
	GW_PHASE_COMMITTING,
	GW_PHASE_ATTACHING,
	GW_PHASE_UNPACKING,
	GW_PHASES
};

/* A reading of the whole daemon's counters, with wall_ns since the epoch, or the difference between two readings. */
struct gw_usage {
	uint64_t wall_ns, cpu_ns, serial_ns, written_bytes;
};

struct gw_phase_cost {
	uint64_t began_ns; /* since the epoch, or 0 if the phase did not happen */
	struct gw_usage used;
};

const char *gw_phase_name(enum gw_phase phase);

/* Adds what was used between two readings. A phase that happens twice keeps its first beginning. */
void gw_phase_add(struct gw_phase_cost *cost, const struct gw_usage *from, const struct gw_usage *to);

#endif
