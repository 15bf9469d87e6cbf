/* Takes one publication through all precisions, one after another. The first publisher does nothing else meanwhile. */
#include <limits.h>
#include <stdlib.h>

#include "daemon/publish/publish_inside.h"

enum { RETRY_NS = 20000000 };

static void continue_after(struct gw_publisher *first, uint64_t ns)
{
	(void)gw_timer_set(first->cfg.loop, &first->fanout.timer, gw_loop_now_ns(first->cfg.loop) + ns);
}

/* A precision that fails does not hold up the later ones. */
static void on_published(void *ctx, const struct gw_publish_result *result)
{
	struct gw_publisher *first = ctx;
	struct gw_fanout *f = &first->fanout;

	if (f->at == first) {
		f->job.result = *result;
		f->at = result->err && result->err != GW_EPARTLY ? NULL : first->next;
	} else if (result->err) {
		f->job.result.err =
			gw_diag_set(&f->job.result.why, GW_EPARTLY, "version %llu is published, but not as %s: %s",
				    (unsigned long long)first->rec.newest, f->at->precision.name,
				    result->why.text[0] ? result->why.text : gw_err_text(result->err));
		f->at = f->at->next;
	} else {
		f->job.result.already &= result->already;
		gw_publish_job_warn(&f->job, result->note);
		f->at = gw_precision_is_current(f->at) ? f->at->next : f->at;
	}
	continue_after(first, 0);
}

static void publish_next(void *ctx)
{
	struct gw_publisher *first = ctx;
	struct gw_fanout *f = &first->fanout;
	struct gw_publish_request req = {.path = f->path,
					 .stamp = f->job.result.stamp,
					 .run_name = first->rec.run_name,
					 .has_version = 1,
					 .version = first->rec.newest,
					 .anchor = f->anchor,
					 .mirror = f->mirror,
					 .folder = GW_FOLDER_EXPORT,
					 .keep = f->job.keep};
	char origin[PATH_MAX];

	while (f->at && f->only_origins && gw_precision_has_origin(f->at))
		f->at = f->at->next;
	if (!f->at) {
		const struct gw_publish_result result = f->job.result;

		f->is_active = 0;
		gw_publisher_changed(first);
		f->done(f->ctx, &result);
		return;
	}
	if (!gw_precision_has_origin(f->at)) {
		(void)snprintf(origin, sizeof origin, "%s/first", f->at->dir);
		req.path = origin;
		req.stamp = 0;
		req.version = first->sources.origin_version;
	} else if (!req.stamp) {
		gw_publisher_equip(first, &f->job);
		req.masters = &f->job;
	}
	if (gw_publisher_is_repairing(first) || gw_publisher_publish_one(f->at, &req, on_published, first))
		continue_after(first, RETRY_NS);
}

static int begin(struct gw_publisher *first, void (*done)(void *ctx, const struct gw_publish_result *res), void *ctx)
{
	if (first->task || first->held || first->fanout.is_active)
		return GW_EAGAIN;
	first->fanout = (struct gw_fanout){.is_active = 1,
					   .at = first,
					   .timer = {.fire = publish_next, .ctx = first},
					   .job.resident = &first->base,
					   .done = done,
					   .ctx = ctx};
	return 0;
}

int gw_publisher_catch_up(struct gw_publisher *first, int only_origins,
			  void (*done)(void *ctx, const struct gw_publish_result *res), void *ctx)
{
	if (begin(first, done, ctx))
		return GW_EAGAIN;
	first->fanout.only_origins = only_origins;
	on_published(first, &(struct gw_publish_result){0});
	return 0;
}

int gw_publisher_publish(struct gw_publisher *p, const struct gw_publish_request *req,
			 void (*done)(void *ctx, const struct gw_publish_result *res), void *ctx)
{
	struct gw_fanout *f = &p->fanout;
	struct gw_publish_result refusal = {0};
	int err;

	if (p->first) {
		refusal.err = gw_diag_set(&refusal.why, GW_EINVAL, GW_PRECISION_REFUSAL, p->policy, p->first->policy);
		done(ctx, &refusal);
		return 0;
	}
	if (!p->next || p->held) /* A held publisher refuses, and notes that it is contested. */
		return gw_publisher_publish_one(p, req, done, ctx);
	if (begin(p, done, ctx))
		return GW_EAGAIN;
	f->anchor = req->anchor;
	(void)snprintf(f->path, sizeof f->path, "%s", req->path ? req->path : "");
	(void)snprintf(f->mirror, sizeof f->mirror, "%s", req->mirror ? req->mirror : "");
	(void)snprintf(f->job.keep, sizeof f->job.keep, "%s", req->keep ? req->keep : "");
	err = gw_publisher_publish_one(p, req, on_published, p);
	f->is_active = !err;
	return err;
}
