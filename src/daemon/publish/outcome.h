/* Reports how a publication has ended, whatever its source: in the log, the metrics, `godwit seed status` and `health`.
 */
#ifndef GW_DAEMON_PUBLISH_OUTCOME_H
#define GW_DAEMON_PUBLISH_OUTCOME_H

#include "daemon/publish/publish.h"

enum gw_outcome_subject {
	GW_OUTCOME_OF_VERSION,
	GW_OUTCOME_OF_ADAPTER,
	GW_OUTCOME_OF_SHARES,	  /* Ranks have failed to complete a version. */
	GW_OUTCOME_OF_WITHDRAWAL, /* The trainer has chosen to abort one, which is no fault. */
};

struct gw_publish_outcome {
	enum gw_outcome_subject subject;
	const struct gw_publish_result *result; /* with its run and its number, also after an error */
	const char *adapter;
	int is_bridge;	  /* The version stands in for an anchor that follows. */
	int has_diverged; /* It was refused for NaN or infinity. */
};

void gw_publisher_report(struct gw_publisher *p, const struct gw_publish_outcome *outcome);

#endif
