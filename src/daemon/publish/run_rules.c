#include "daemon/publish/run_rules.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/utf8.h"
#include "daemon/publish/publish_inside.h"

/* The slot has two runs with the lower half of their rules. The full rules follow, unless release 0.4 wrote it. */
enum { SLOT_NAME_BYTES = GW_POLICY_NAME_MAX + 16, RUNS = 2 };

static const char magic[8] = "GWRULE1";

static const char *slot_name(const struct gw_publisher *p, char name[SLOT_NAME_BYTES])
{
	(void)snprintf(name, SLOT_NAME_BYTES, "rules-%s", p->policy);
	return name;
}

int gw_run_rules_load(struct gw_publisher *p, struct gw_diag *why)
{
	char name[SLOT_NAME_BYTES], found[sizeof magic];
	struct gw_run_rules runs[RUNS] = {0};
	uint8_t *bytes;
	struct gw_rd r;
	size_t n, count = 0;
	const int err = gw_store_get(p->cfg.store, slot_name(p, name), &bytes, &n, NULL);

	p->rules.origin = p->sources.origin.fingerprint[0];
	if (err == GW_ENOENT)
		return 0;
	if (err)
		return gw_diag_set(why, err,
				   "cannot read how the run is quantised from %s/slots/%s: %s; restore it, or "
				   "remove it and begin a new run if the model is quantised",
				   p->cfg.state, name, gw_err_text(err));
	gw_rd_init(&r, bytes, n);
	gw_rd_copy(&r, found, sizeof found);
	for (; count < RUNS && !memcmp(found, magic, sizeof magic); count++) {
		runs[count].origin = gw_rd_u64(&r);
		runs[count].rules = gw_rd_u32(&r);
		gw_rd_copy(&r, runs[count].checkpoint, sizeof runs->checkpoint - 1);
		if (r.err)
			break;
	}
	for (size_t i = 0; i < count; i++) {
		const uint64_t all_rules = gw_rd_u64(&r);

		runs[i].rules = r.err ? runs[i].rules : all_rules;
		if (!p->sources.has_origin || runs[i].origin == p->sources.origin.fingerprint[0])
			p->rules = runs[i];
	}
	free(bytes);
	return 0;
}

static int save(const struct gw_publisher *p, const struct gw_run_rules *next, struct gw_diag *why)
{
	const struct gw_run_rules *runs[] = {&p->rules, next};
	char name[SLOT_NAME_BYTES];
	struct gw_wr w;
	int err;

	gw_wr_init(&w, GW_STORE_SLOT_MAX);
	gw_wr_bytes(&w, magic, sizeof magic);
	for (size_t i = 0; i < RUNS; i++) {
		gw_wr_u64(&w, runs[i]->origin);
		gw_wr_u32(&w, (uint32_t)runs[i]->rules);
		gw_wr_bytes(&w, runs[i]->checkpoint, sizeof next->checkpoint - 1);
	}
	for (size_t i = 0; i < RUNS; i++)
		gw_wr_u64(&w, runs[i]->rules);
	err = w.err ? w.err : gw_store_put(p->cfg.store, slot_name(p, name), w.p, w.n, why);
	gw_wr_free(&w);
	return err;
}

int gw_run_rules_prepare(const struct gw_publisher *p, struct gw_run_rules *next, const char *checkpoint,
			 const char *run_name, struct gw_diag *why)
{
	if (next->origin == p->rules.origin && !strcmp(run_name, p->rec.run_name)) /* A job resumes in this way. */
		next->rules = p->rules.rules;
	(void)gw_utf8_clean(next->checkpoint, sizeof next->checkpoint, checkpoint);
	return save(p, next, why);
}

int gw_run_rules_settle(struct gw_publisher *p, uint64_t trial, struct gw_diag *why)
{
	struct gw_run_rules settled = p->rules;
	int err;

	settled.rules = gw_rules_settle(settled.rules, trial);
	err = settled.rules == p->rules.rules ? 0 : save(p, &settled, why);
	if (!err)
		p->rules = settled;
	return err;
}
