/* Makes the bridges of a new anchor (proto/MANIFEST.md, "Bridges"), on the thread that has made the anchor. */
#ifndef GW_DAEMON_DERIVE_BRIDGE_MAKING_H
#define GW_DAEMON_DERIVE_BRIDGE_MAKING_H

#include "daemon/derive/chain.h"

/* The unpacked base, in the workspace. It exists from the run's second anchor on. */
#define GW_ORIGIN_NAME "origin"

/* A zeroed one is none. */
struct gw_bridge {
	struct gw_digest manifest;
	struct gw_digest anchor;     /* that it stands in for */
	struct gw_head_entry source; /* the manifest that ends in the version that it starts from */
};

struct gw_bridges {
	struct gw_bridge from_run, from_base;
};

struct gw_bridge_order {
	enum gw_base_bridge {
		GW_KEEPS_BASE,	/* The anchor gets a bridge from the run's base. */
		GW_IS_BASE,	/* It is a new base, and its bridge only carries files. */
		GW_LEAVES_BASE, /* It need not resemble the base, and gets no bridge from there. */
	} base;
	const struct gw_chain *chain;	      /* leads to the anchor's version, together with `step` */
	const char *step;		      /* a patch file, or NULL */
	const struct gw_checkpoint *verbatim; /* has exactly the anchor's tensors and files, or is NULL */
	const struct gw_chain *previous_run;  /* leads to the source of the bridge from that run, or is NULL */
};

/* Stores the bridges, and puts them in the place of the listed ones in `bridges`. A failure is only logged. */
void gw_bridges_make(struct gw_bridges *bridges, const struct gw_workspace *ws, const struct gw_new_object *anchor,
		     const struct gw_bridge_order *order);
/* Drops the bridges of an anchor that is not published after all. */
void gw_bridges_discard(const struct gw_bridges *bridges, struct gw_store *store, const struct gw_digest *anchor);

#endif
