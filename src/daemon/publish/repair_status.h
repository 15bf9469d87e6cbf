/* The state of a repair. repair_status.c says and notes what is damaged, and repair.c does the work. */
#ifndef GW_DAEMON_PUBLISH_REPAIR_STATUS_H
#define GW_DAEMON_PUBLISH_REPAIR_STATUS_H

#include "daemon/derive/damage.h"
#include "daemon/publish/publish_inside.h"

struct gw_repair {
	struct gw_job job;
	struct gw_publisher *p;
	struct gw_timer timer;
	struct gw_derivation order;	/* of the job */
	struct gw_mirror_folder mirror; /* that the job may read, if its dir is set */
	struct gw_damage found;		/* by the job */
	uint64_t began_ns;		/* of the job */
	int is_working, has_base;
	uint64_t surveyed;	 /* gw_store_damage when the last survey began */
	struct gw_chain refuted; /* the last chain that was intact but wrong, or zero */
	/* While there is damage: */
	struct gw_damage damage;
	struct gw_digest anchor; /* at which the damaged chain begins */
	uint64_t replace_ns, mirror_ns;
	struct gw_diag failure, text;
};

/* Renews the text of gw_repair_trouble. */
void gw_repair_describe(struct gw_repair *r);

#endif
