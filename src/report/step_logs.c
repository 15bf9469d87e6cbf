/*
 * Lists of logs of step records. Their file is sealed (report/sealed.h) with "GWSTEP1\n", and has the policy and the
 * packed log as two texts for each log.
 */
#include <stdio.h>
#include <stdlib.h>

#include "report/record.h"
#include "report/sealed.h"
#include "report/steps.h"

static const char magic[] = "GWSTEP1\n";

struct gw_step_log *gw_step_logs_find(const struct gw_step_logs *logs, struct gw_text policy, uint64_t query)
{
	for (size_t i = logs->n; i-- > 0;) {
		struct gw_step_log *log = logs->v[i];

		if (gw_text_order(gw_text_of(log->policy), policy))
			continue;
		if (query == GW_STEPS_QUERY || query == gw_steps_query_of(log->run))
			return log;
	}
	return NULL;
}

static struct gw_step_log *append(struct gw_step_logs *logs)
{
	struct gw_step_log *log = calloc(1, sizeof *log);

	if (!log)
		return NULL;
	if (logs->n == GW_STEP_LOGS_MAX) {
		free(logs->v[0]);
		memmove((void *)logs->v, (void *)(logs->v + 1), --logs->n * sizeof *logs->v);
	}
	logs->v[logs->n++] = log;
	return log;
}

struct gw_step_log *gw_step_logs_open(struct gw_step_logs *logs, const char *policy)
{
	struct gw_step_log *log = gw_step_logs_find(logs, gw_text_of(policy), GW_STEPS_QUERY);

	if (!log && (log = append(logs)))
		(void)snprintf(log->policy, sizeof log->policy, "%s", policy);
	return log;
}

void gw_step_logs_keep(struct gw_step_logs *logs, const struct gw_step_log *log)
{
	struct gw_step_log *copy = append(logs);

	if (!copy)
		return;
	*copy = *log;
	logs->has_changed = 1;
}

void gw_step_logs_free(struct gw_step_logs *logs)
{
	while (logs->n)
		free(logs->v[--logs->n]);
}

/* --- the file --- */

void gw_step_logs_write(const struct gw_step_logs *logs, struct gw_wr *w)
{
	gw_wr_bytes(w, magic, strlen(magic));
	for (size_t i = 0; i < logs->n; i++) {
		struct gw_wr one;

		gw_wr_init(&one, GW_STEPS_FILE_MAX);
		gw_step_log_pack(logs->v[i], &one);
		if (one.err)
			w->err = one.err;
		gw_text_pack(w, gw_text_of(logs->v[i]->policy));
		gw_text_pack(w, (struct gw_text){(const char *)one.p, one.n});
		gw_wr_free(&one);
	}
	gw_sealed_end(w);
}

static int read_log(struct gw_step_logs *logs, struct gw_rd *r)
{
	struct gw_step_log *log = append(logs);
	struct gw_text packed;

	if (!log)
		return GW_ENOMEM;
	gw_name_unpack(r, log->policy, sizeof log->policy);
	packed = gw_text_unpack(r);
	if (r->err)
		return GW_EMALFORMED;
	return gw_step_log_unpack(log, (struct gw_bytes){(const uint8_t *)packed.p, packed.n}) ? 0 : GW_EMALFORMED;
}

int gw_step_logs_read(struct gw_step_logs *logs, const uint8_t *p, size_t n)
{
	struct gw_rd r;
	int err = gw_sealed_open(&r, magic, p, n);

	while (!err && gw_rd_left(&r))
		err = read_log(logs, &r);
	if (err)
		gw_step_logs_free(logs);
	return err;
}
