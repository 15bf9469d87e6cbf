/*
 * The timing of an announced end (proto/MONITOR.md, "Stopping"), which the daemon and the commands share.
 *
 *     notice ── requests run on, for host.stop_wait ──> handover ── for at most GW_HANDOVER_NS ──> the end
 *
 * The end comes earlier as soon as no request is left.
 */
#ifndef GW_WIRE_HANDOVER_H
#define GW_WIRE_HANDOVER_H

/* For the engine to return the tokens so far, and for the gate to send them. */
#define GW_HANDOVER_NS 5000000000ull
/* A signal that is repeated within this time counts once, because wrappers pass on what their child has got too. */
#define GW_SAME_SIGNAL_NS 100000000ull

enum gw_leave {
	GW_STAYS,
	GW_LEAVES,     /* The gate is drained, and its pools continue elsewhere whatever its engine aborts. */
	GW_HANDS_OVER, /* It also asks the engine to abort everything. */
	GW_RESTARTS,   /* It also tells its pools that a version, and no fault, is the cause. */
};

#endif
