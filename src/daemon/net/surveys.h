/*
 * Health queries of this daemon, for tools and for the status page, at a pace that the mesh can bear
 * (proto/HEALTH.md). On the loop's thread. Where a call returns 0 the answer comes exactly once, later, unless it is
 * cancelled or the daemon stops; what it is given is dead on return. GW_EAGAIN: too many wait.
 */
#ifndef GW_DAEMON_SURVEYS_H
#define GW_DAEMON_SURVEYS_H

#include "wire/step.h"

struct gw_env;
struct gw_surveys;

int gw_surveys_new(struct gw_surveys **out, const struct gw_env *env);
void gw_surveys_free(struct gw_surveys *s);

/* reply: NULL without memory. */
typedef void gw_surveys_records(void *ctx, const struct gw_m_status_reply *reply);
int gw_surveys_ask(struct gw_surveys *s, const struct gw_m_ctl_mesh *q, gw_surveys_records *answer, void *ctx);
/* Asks for the ledgers of q->policy and of its further precisions. Hosts answer about one policy at a time, so that takes
 * a query for each. The reply has the records of all these queries. */
int gw_surveys_ask_all_precisions(struct gw_surveys *s, const struct gw_m_ctl_mesh *q, gw_surveys_records *answer, void *ctx);

/* The step records for gw_history_question(). Otherwise:
 * The health document where q->last is 0, else the ledger's (GW_REPORT_LAST is usual). Without q->policy: of the one
 * that this host serves, else of the first that it knows. GW_ENOENT: it knows no such policy. */
typedef void gw_surveys_json(void *ctx, int err, struct gw_bytes json);
int gw_surveys_document(struct gw_surveys *s, const struct gw_m_ctl_mesh *q, gw_surveys_json *answer, void *ctx);

/* What the board knows of a policy, as tools are told. */
struct gw_board_policy;
void gw_surveys_policy_state(const struct gw_board_policy *b, struct gw_r_policy_state *s);

/* Forgets the questions of an asker that is gone. */
void gw_surveys_cancel(struct gw_surveys *s, const void *ctx);
/* The action HEALTH. */
void gw_surveys_answered(struct gw_surveys *s, const struct gw_action *act);

#endif
