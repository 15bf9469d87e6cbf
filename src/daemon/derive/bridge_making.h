/* Makes the bridges of a new anchor (proto/MANIFEST.md, "Bridges"), on the thread that has made the anchor. */
#ifndef GW_DAEMON_DERIVE_BRIDGE_MAKING_H
#define GW_DAEMON_DERIVE_BRIDGE_MAKING_H

#include "daemon/derive/chain.h"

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
	const struct gw_chain *chain;	     /* leads to the anchor's version, together with `step` */
	const char *step;		     /* a patch file, or NULL */
	const struct gw_chain *previous_run; /* leads to the source of the bridge from that run, or is NULL */
};

/* Stores the bridges, and puts them in the place of the listed ones in `bridges`. A failure is only logged. */
void gw_bridges_make(struct gw_bridges *bridges, const struct gw_workspace *ws, const struct gw_new_object *anchor,
		     const struct gw_bridge_order *order);
/* Drops the bridges of an anchor that is not published after all. */
void gw_bridges_discard(const struct gw_bridges *bridges, const struct gw_workspace *ws,
			const struct gw_digest *anchor);

/* The file with the reverse bridge, which leads from this anchor back to the run's base; malloced. The next bridge is
 * encoded against the base's bits, and this is the smallest form of them. After an upgrade, a directory
 * with the base itself may stand in for it. */
char *gw_reverse_bridge_path(const char *dir, const struct gw_digest *anchor);
/* Later anchors of the run then have no bridge from the base. GW_ENOENT if there is no such file. */
int gw_reverse_bridge_remove(const struct gw_workspace *ws, const struct gw_digest *anchor);
#define GW_REVERSE_BRIDGE_PREFIX "reverse-"

#endif
