/*
 * Quantisers that write one format differ in their arithmetic, which is called a rule (proto/PROJECT.md, "Rules"). A
 * run has one rule for each scheme. It is chosen from the run's checkpoint, and settled by the first masters.
 *
 * `rules` is a word with a bit for each chosen rule, and the flags below. It is stored and sent, so no bit may change
 * its meaning. 0 stands for the first rule of each scheme, without regard to what is served.
 */
#ifndef GW_WEIGHTS_RULE_H
#define GW_WEIGHTS_RULE_H

#include "weights/arithmetic.h"
#include "weights/format.h"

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

/* The same as GW_RULES_UNFUSED for fp8-tensor, which a checkpoint may have beside nvfp4. */
#define GW_RULES_TENSOR_UNFUSED (UINT64_C(1) << 56)

/* Flags of a trial. Release 0.5 sets neither, and has not tried the rules that were added later. */
#define GW_TRIAL_OF_ALL_RULES (UINT64_C(1) << 30)
#define GW_TRIAL_INEXACT                                                                                               \
	(UINT64_C(1) << 31) /* Some masters were not the ones that a rule had made the checkpoint of. */

/* What quantising has shown. Those of bands, threads and ranks add up. */
struct gw_findings {
	/* GW_RULES_UNSETTLED if rules were tried, a bit for each that fitted some masters worse than another,
	 * GW_RULES_KEEP_GLOBAL if that was needed, and the flags above. */
	uint64_t trial;
	const struct gw_rule *rule;
	/* Of a sample: the sums of squares of the served values, and of their distances to the masters and the result.
	 */
	double served, to_masters, to_result;
	uint64_t codes, moved, changed; /* `moved` counts the codes that the masters change under the served scales. */
	double masters, off_grid; /* The same sums for int4's masters, and for the error of those that lay on a grid. */
	uint64_t guessed; /* the rules by which first masters were quantised that no rule of four over six reproduces */
	int has_kept;	  /* The origin has decided some bits. */
	int lacks_origin; /* The previous version has stood in for it. */
};

/* NULL after the last. */
const struct gw_rule *gw_rule_at(unsigned i);
/* That rule's bit in `rules` and in a trial. */
uint64_t gw_rule_bit(unsigned i);
/* What the peak of all weights that share a global scale becomes when it is divided by that scale. */
float gw_rule_global_top(const struct gw_rule *r);
/* Whether the format can store the rule's scales. */
int gw_rule_suits(const struct gw_rule *r, const struct gw_format *f);
const struct gw_rule *gw_rule_for(uint64_t rules, const struct gw_format *f);
/* Whether the weight has the global scale of those that engines fuse with it. */
int gw_rules_fuse(uint64_t rules, const struct gw_format *f, const char *weight);

/* Reads a sample of the checkpoint. Returns 0 if it has no weight in any of the formats. */
uint64_t gw_rules_of(const struct gw_checkpoint *c);
uint64_t gw_rules_settle(uint64_t rules, uint64_t trial);

void gw_findings_add(struct gw_findings *sum, const struct gw_findings *f);
/* Returns GW_EBASE if the result rests on a wrong rule, on a guess, or on the run's history. */
int gw_findings_check(const struct gw_findings *f, uint64_t rules, struct gw_diag *why);
/* Writes a warning if the result is on another grid than what was served, and otherwise an empty text. Returns out. */
enum { GW_FINDINGS_TEXT = 256 };
const char *gw_findings_warning(const struct gw_findings *f, uint64_t rules, char out[GW_FINDINGS_TEXT]);

#endif
