/* The phases through which a version passes on a host, and what the daemon used in each (proto/HEALTH.md). */
#ifndef GW_REPORT_PHASES_H
#define GW_REPORT_PHASES_H

#include <stdint.h>

/* These numbers are stored and sent, so a new phase goes at the end. */
enum gw_phase {
	/* On the trainer's host. */
	GW_PHASE_WAITING,    /* It waits for a worker, or for the ranks' turn. */
	GW_PHASE_LOADING,    /* It opens the checkpoint, and loads the previous version. */
	GW_PHASE_COMPARING,  /* It compares scales and converted tensors, or the ranks put theirs. */
	GW_PHASE_ENCODING,   /* It compares the rest and writes the object, or ranks encode tiles. */
	GW_PHASE_STORING,    /* It hashes the pieces and signs the manifest. published_ns falls in this phase. */
	GW_PHASE_ANNOUNCING, /* It syncs its record of the publication, and signs and sends the head. */
	GW_PHASE_ADVANCING,  /* It syncs the patch, and updates the bits that it keeps. */
	/* On the hosts that follow it. */
	GW_PHASE_FETCHING,   /* It fetches the version. */
	GW_PHASE_STAGING,    /* It finishes the changes for an engine. */
	GW_PHASE_COMMITTING, /* It waits for the island and for requests, and the engine applies the changes. */
	GW_PHASE_ATTACHING,  /* It waits until an engine has loaded the checkpoint. */
	GW_PHASE_UNPACKING,  /* It finishes the checkpoint of an anchor, after fetching it. */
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
