/*
 * Quantisers that write one format differ in their arithmetic, which is called a rule (proto/PROJECT.md, "Rules"). A
 * run has one rule for each scheme. It is chosen from the run's checkpoint, and settled by the first masters.
 *
 * `rules` is a word with a bit for each chosen rule, and the flags below. It is stored and sent, so no bit may change
 * its meaning. 0 stands for the first rule of each scheme, without regard to what is served.
 */
#ifndef GW_WEIGHTS_RULE_H
#define GW_WEIGHTS_RULE_H

#include "weights/format.h"

enum {
	GW_RULE_SCALE_BY_RECIPROCAL = 1, /* The peak is multiplied by 1 / top. */
	GW_RULE_CODE_BY_RECIPROCAL = 2,	 /* Masters are multiplied by 1 / divisor. */
	GW_RULE_ROUNDED_DIVISOR = 4,	 /* The scale is rounded to 16 bits before masters are divided by it. */
	GW_RULE_ROUNDED_QUOTIENT = 8,	 /* The quotients of bf16 masters are rounded to bf16. */
	GW_RULE_POWER_OF_TWO = 16,	 /* The scale is the least power of two with which the peak is at most top. */
	GW_RULE_TIES_TO_ZERO = 32,
};

struct gw_rule {
	enum gw_scheme scheme;
	const char *name;
	float top; /* what a group's peak becomes */
	unsigned flags;
	float least_scale, zero_scale; /* The second is for a scale that is still 0. */
	float peak_code[2];	       /* the range of a group's largest code, by value */
	float kept[2];		       /* An old scale may be kept while the peak over it is in this range. */
};

enum {
	GW_RULES_DEFAULT = 1 | 1 << 6 | 1 << 7 | 1 << 11, /* the first rule of each scheme */
	GW_RULES_BY_SEVEN = 1 << 12,
	GW_RULES_UNSETTLED = 1 << 20,	/* No masters have been quantised yet. */
	GW_RULES_FOREIGN = 1 << 21,	/* The checkpoint cannot have come from any rule. */
	GW_RULES_KEEP_GLOBAL = 1 << 22, /* nvfp4's global scale stays while the peak is its dequantised value. */
	GW_RULES_UNFUSED = 1 << 23,	/* Shifted by gw_format_fused_set: those weights share no global scale. */
};

/* What quantising has shown. Those of bands, threads and ranks add up. */
struct gw_findings {
	/* GW_RULES_UNSETTLED if rules were tried, a bit for each that did not give the served bits, and
	 * GW_RULES_KEEP_GLOBAL if that was needed. */
	uint32_t trial;
	const struct gw_rule *rule;
	/* Of a sample: the sums of squares of the served values, and of their distances to the masters and the result.
	 */
	double served, to_masters, to_result;
	uint64_t codes, moved, changed; /* `moved` counts the codes that the masters change under the served scales. */
	double masters, off_grid; /* The same sums for int4's masters, and for the error of those that lay on a grid. */
};

/* NULL after the last. */
const struct gw_rule *gw_rule_at(unsigned i);
/* Whether the format can store the rule's scales. */
int gw_rule_suits(const struct gw_rule *r, const struct gw_format *f);
const struct gw_rule *gw_rule_for(uint32_t rules, const struct gw_format *f);
/* Whether the weight has the global scale of those that engines fuse with it. */
int gw_rules_fuse(uint32_t rules, const char *weight);

/* Reads a sample of the checkpoint. Returns 0 if it has no weight in any of the formats. */
uint32_t gw_rules_of(const struct gw_checkpoint *c);
uint32_t gw_rules_settle(uint32_t rules, uint32_t trial);

void gw_findings_add(struct gw_findings *sum, const struct gw_findings *f);
/* Writes a warning if the result is on another grid than what was served, and otherwise an empty text. Returns out. */
enum { GW_FINDINGS_TEXT = 256 };
const char *gw_findings_warning(const struct gw_findings *f, uint32_t rules, char out[GW_FINDINGS_TEXT]);

#endif
