/*
 * How an island chooses among the mesh's precisions: it takes the fastest that fits its GPUs and that its engine loads.
 *
 * `godwit up` knows neither the engine nor how many GPUs that will use, and the model's size only if a version has been
 * published. Its choice therefore stays *open*, and `godwit serve` reviews it. The choice is settled when an engine has
 * served, so that no restart fetches the model again. It is open while the host's directory has the file
 * "precision-open", whose lines name the engines and precisions that have failed to load.
 */
#ifndef GW_TOOLS_HOST_PRECISION_CHOICE_H
#define GW_TOOLS_HOST_PRECISION_CHOICE_H

#include "tools/cli/host/host.h"

struct engine_needs {
	const char *name; /* "vllm" or "sglang", or NULL if it is not known */
	uint64_t gpus;	  /* that share one copy of the weights, or 0 for all of this host */
};

/* Takes the precision of --precision, or else the best one, and prints why. */
int precision_pick(struct host *h, const struct declared_precisions *all, const char **policy);
/* Returns whether the choice is open, and the host does not serve the best precision. */
int precision_is_outdone(struct host *h, struct engine_needs engine);
/* If so, changes the host's policy, which restarts its daemon, and prints why. The host must be locked. */
int precision_review(struct host *h, struct engine_needs engine);
/* Notes that the engine cannot load the host's precision, and returns whether another is left. If none is, the failures
 * are forgotten, since they probably had another cause. */
int precision_rule_out(struct host *h, struct engine_needs engine);
void precision_settle(const struct host *h);

#endif
