/*
 * The rules by which a run's masters are quantised (weights/rule.h), and where its checkpoint was. They are stored in
 * the slot "rules-POLICY" (proto/STORE.md) before the run begins, so the slot also keeps those of the run before.
 */
#ifndef GW_DAEMON_PUBLISH_RUN_RULES_H
#define GW_DAEMON_PUBLISH_RUN_RULES_H

#include "weights/rule.h"

struct gw_publisher;

struct gw_run_rules {
	uint64_t origin; /* half of the fingerprint of the run's first checkpoint */
	uint64_t rules;
	char checkpoint[1025];
};

/* After the sources are loaded. A run of an earlier release has no rules. */
int gw_run_rules_load(struct gw_publisher *p, struct gw_diag *why);
/* Completes and stores those of a run that is about to begin. The caller adopts them once it has. */
int gw_run_rules_prepare(const struct gw_publisher *p, struct gw_run_rules *next, const char *checkpoint,
			 const char *run_name, struct gw_diag *why);
/* Takes the `trial` of a version's findings, before that version is recorded. */
int gw_run_rules_settle(struct gw_publisher *p, uint64_t trial, struct gw_diag *why);

#endif
