#include "pool/demand.h"

#include <stdarg.h>
#include <stdio.h>
#include <string.h>

#include "base/num.h"

/* Stitch's recipe for GLM has 256 GPUs for training, and 4 in an engine. */
#define TRAINER_ISLANDS 64
#define START_MAX_S 1800.0
#define PAUSE_MAX_MINUTES 240 /* What comes after a longer pause is another job. */
#define PATIENCE 6	      /* No pause that is longer than so many starts is worth keeping islands for. */

/* These are in units of an island's start. */
#define WINDOW_MIN 0.25 /* Shorter steps are judged together. */
#define WINDOW_MAX 2.0	/* beyond three steps, if none ends */
#define BACKLOG_WATCH 0.1

/* The reason stays until the number is next decided, so it must remain true for that long. */
static void set_wanted(struct gw_demand *d, uint32_t wanted, const char *reason, ...)
	__attribute__((format(printf, 3, 4)));

static void set_wanted(struct gw_demand *d, uint32_t wanted, const char *reason, ...)
{
	va_list ap;

	if (wanted <= d->ready) {
		d->raised_at = 0;
	} else if (d->wanted <= d->ready) {
		d->raised_at = d->now_s;
		d->ready_when_raised = d->ready;
	}
	d->wanted = wanted;
	va_start(ap, reason);
	(void)vsnprintf(d->reason, sizeof d->reason, reason, ap);
	va_end(ap);
	d->period_at = d->now_s;
	d->period_need = 0;
}

void gw_demand_init(struct gw_demand *d, double minute_s)
{
	*d = (struct gw_demand){
		.now_s = 1, .minute_s = minute_s, .start_s = 10 * minute_s, .trainer_islands = TRAINER_ISLANDS};
	gw_sizing_init(&d->sizing);
	set_wanted(d, 0, "the pool has just started, and is looking for its islands");
}

void gw_demand_restore(struct gw_demand *d, uint32_t wanted, double start_s)
{
	d->has_timed_start = start_s > 0;
	if (d->has_timed_start)
		d->start_s = gw_max_double(d->minute_s, start_s);
	if (!wanted)
		return;
	set_wanted(d, wanted, "the pool wanted %u before it restarted", wanted);
	d->raised_at = 0; /* These islands have been starting for an unknown time. */
	d->step_need = wanted;
	d->active_at = d->now_s;
}

static double warm_up_s(const struct gw_demand *d)
{
	return gw_max_double(d->minute_s / 2, 5);
}

int gw_demand_is_warming_up(const struct gw_demand *d)
{
	return d->now_s <= warm_up_s(d);
}

static double window_s(const struct gw_demand *d)
{
	return d->sizing.open.replay.seconds;
}

/* The number rises at once. An island that goes takes a whole start to come back, so the number falls only to the
 * highest need of a period of that length. */
static void end_window(struct gw_demand *d)
{
	char reason[GW_DEMAND_REASON_BYTES];
	const uint32_t need = gw_sizing_decide(&d->sizing, d->trainer_islands, reason);

	if (need >= d->period_need) {
		d->period_need = need;
		memcpy(d->period_reason, reason, sizeof reason);
	}
	if (need >= d->wanted || d->now_s - d->period_at >= d->start_s)
		set_wanted(d, d->period_need, "%s", d->period_reason);
}

static void end_step(struct gw_demand *d, double step_s)
{
	if (d->step_need > d->wanted)
		set_wanted(d, d->step_need, "the last step needed %u before its pause", d->step_need);
	d->step_need = 0;
	d->step_s = step_s;
	gw_sizing_end_step(&d->sizing);
	if (window_s(d) >= WINDOW_MIN * d->start_s)
		end_window(d);
}

void gw_demand_note_version(struct gw_demand *d)
{
	if (d->report_at <= 0 || d->now_s - d->report_at > 3 * d->step_s)
		end_step(d, d->version_at > 0 ? d->now_s - d->version_at : 0);
	d->active_at = d->version_at = d->now_s;
}

void gw_demand_report_step(struct gw_demand *d, double step_s, double waited_s)
{
	d->active_at = d->report_at = d->now_s;
	gw_sizing_add_report(&d->sizing, step_s, waited_s);
	end_step(d, step_s);
}

/* The first step can take very long on one island, and so can one whose load has grown. The number therefore rises
 * without waiting for its end, for as much of the load as has lasted. A burst that is over by now does not count. */
static void watch_backlog(struct gw_demand *d, const struct gw_load *load)
{
	const int is_step_overdue = load->islands > 0 && window_s(d) >= WINDOW_MIN * d->start_s + 3 * d->step_s;
	struct gw_load lasting = *load;
	uint32_t need;

	if (d->step_s > 0 && !is_step_overdue) {
		d->watched_s = d->watched_samples = 0;
		return;
	}
	d->watched_samples += load->samples;
	if (++d->watched_s < BACKLOG_WATCH * d->start_s)
		return;
	lasting.samples = gw_min_double(load->samples, d->watched_samples / d->watched_s);
	d->watched_s = d->watched_samples = 0;
	need = gw_sizing_for_backlog(&d->sizing, &lasting, d->minute_s);
	if (need > d->wanted && is_step_overdue && d->step_s > 0)
		set_wanted(d, need, "requests piled up in a step that took far longer than the one before");
	else if (need > d->wanted)
		set_wanted(d, need, "requests piled up before a step had shown what the trainer needs");
}

/* Returns 1 if an island that was asked for has just become ready. */
static int time_start(struct gw_demand *d)
{
	/* An early island may have been on its way already, or be back from a hold. */
	const double least_s = gw_max_double(d->minute_s, d->has_timed_start ? 0.75 * d->start_s : 0);

	if (d->raised_at <= 0 || d->ready <= d->ready_when_raised)
		return 0;
	d->start_s = gw_max_double(least_s, gw_min_double(d->now_s - d->raised_at, START_MAX_S));
	d->has_timed_start = 1;
	d->raised_at = 0;
	return 1;
}

void gw_demand_note_replacement(struct gw_demand *d, double age_s)
{
	if (d->raised_at > 0)
		d->raised_at = gw_max_double(d->raised_at, d->now_s - age_s);
}

static int has_been_idle_too_long(const struct gw_demand *d)
{
	const double patience_s = PATIENCE * d->start_s;

	return d->now_s - d->active_at >
	       (d->ready ? gw_min_double(1.5 * gw_max_double(d->start_s, d->step_s), patience_s) : patience_s);
}

void gw_demand_tick(struct gw_demand *d, const struct gw_load *load, int is_active)
{
	const int was_warming_up = gw_demand_is_warming_up(d);

	d->now_s++;
	d->ready = (uint32_t)load->islands;
	if (was_warming_up && !gw_demand_is_warming_up(d) && !d->wanted)
		set_wanted(d, 0, "nothing has needed an island since the pool started");
	if (gw_demand_is_warming_up(d) && d->ready && d->ready >= d->wanted) {
		set_wanted(d, d->ready, "%u served in the pool's first %.0f s", d->ready, warm_up_s(d));
		d->step_need = d->ready;
		is_active = 1;
	}
	if (time_start(d) || is_active || load->requests > 0)
		d->active_at = d->now_s;
	if (d->wanted && has_been_idle_too_long(d)) {
		if (d->step_need && d->sizing.open.replay.busy_seconds)
			d->step_need = (uint32_t)gw_max_u64(
				d->step_need, gw_sizing_decide(&d->sizing, d->trainer_islands, d->reason));
		set_wanted(d, 0, "nothing is running");
		gw_sizing_init(&d->sizing);
		d->active_at = d->step_s = 0;
	}
	if (d->active_at <= 0) {
		if (!d->step_need || d->now_s - d->period_at > PAUSE_MAX_MINUTES * d->minute_s)
			d->version_at = d->step_need = 0;
		return;
	}
	if (!d->wanted && d->ready > 1)
		set_wanted(d, d->ready, "%u were serving when a request, a call or a new version came", d->ready);
	else if (!d->wanted)
		set_wanted(d, 1, "a request, a call or a new version has needed an island");
	if (load->requests > 0 && d->wanted > d->step_need)
		d->step_need = d->wanted;
	gw_sizing_add_second(&d->sizing, load);
	watch_backlog(d, load);
	if (window_s(d) >= WINDOW_MAX * d->start_s + 3 * d->step_s)
		end_window(d);
}
