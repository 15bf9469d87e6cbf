/* publish.precisions: the policies that carry one model in several formats (proto/PUBLISH.md, "Precisions"). */
#ifndef GW_CONFIG_PRECISIONS_H
#define GW_CONFIG_PRECISIONS_H

#include "config/config.h"
#include "trust/precision_run.h"

enum { GW_PRECISIONS_MAX = 8, GW_PUBLISHED_BYTES = 256 };

struct gw_precision {
	char name[16];			    /* as it was declared, such as "fp8" */
	const char *format;		    /* as `godwit project` calls it, such as "fp8-block128"; static */
	char policy[GW_CONFIG_TEXT_MAX];    /* POLICY for the first precision, and POLICY.NAME for the others */
	char reference[GW_CONFIG_TEXT_MAX]; /* the CHECKPOINT of NAME=CHECKPOINT, or empty */
};

/* Lists the precisions of a policy, and returns their number. They are declared for publish.policy, or for the pool's
 * policy on a host that publishes nothing. Any other policy has one entry, with an empty name and format. */
unsigned gw_config_precisions(struct gw_precision out[GW_PRECISIONS_MAX], const struct gw_config *c,
			      const char *policy);
/* Lists all policies that this host publishes, with commas. Returns whether they fit, as they do in a checked
 * configuration. */
int gw_config_published(char out[GW_PUBLISHED_BYTES], const struct gw_config *c);
/* The format of the further precision that a policy of that name would be, or NULL. */
const char *gw_precision_format_of(const char *policy);
int gw_config_check_precisions(const struct gw_config *c, struct gw_diag *why);

#endif
