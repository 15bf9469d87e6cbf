/*
 * A lease that lets one process at a time use a directory, also where the file system's locks are local to a machine or
 * missing. It relies only on atomic renames, and compares no clocks (proto/STORE.md, "The claim").
 *
 * A claim is a directory with one empty file, whose name says who holds it. A thread of the holder renames the file
 * every second. Another process takes the claim by renaming the same file, which fails if anybody was quicker. It does
 * so at once if the claim is free or its holder is known to have ended, and otherwise when the name has not changed for
 * GW_CLAIM_LEASE_S seconds.
 *
 * A holder that finds its file gone logs claim_lost and exits at once, because any further write could damage the files
 * of its successor.
 */
#ifndef GW_IO_OS_CLAIM_H
#define GW_IO_OS_CLAIM_H

#include <stdint.h>

#include "base/err.h"

enum { GW_CLAIM_LEASE_S = 10 };

struct gw_claim;

/* Takes the claim at `path`, which is created if it is missing. Blocks for at most the lease. Returns GW_ESTATE if the
 * holder is alive, and `why` then names it as "process N on MACHINE". */
int gw_claim_take(struct gw_claim **out, const char *path, struct gw_diag *why);
/* Frees the claim for the next process. Does nothing for NULL. */
void gw_claim_release(struct gw_claim *c);
/* Renews all claims of this process, and exits if one is lost. Call it before anything that only the holder may do.
 * Returns an error if the file system cannot tell. Thread-safe. */
int gw_claim_confirm(struct gw_diag *why);
/* Returns a field of /proc/PID/stat (proc(5)), 0 if it is hidden, or UINT64_MAX for a zombie. PID 0 is this process. */
enum gw_process_field { GW_PROCESS_PARENT = 4, GW_PROCESS_FLAGS = 9, GW_PROCESS_START_TICKS = 22 };
uint64_t gw_process_stat(long pid, enum gw_process_field number);

#endif
