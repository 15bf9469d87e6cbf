#include "daemon/publish/publication.h"

#include <assert.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/arena.h"
#include "daemon/publish/publish_driver.h"
#include "daemon/publish/task.h"

enum { TEXTS_BYTES = 64 * 1024 };

struct gw_publication {
	struct gw_ticket ticket;
	struct gw_publisher *entry; /* to which the request was made */
	struct gw_publisher *at;    /* that runs it now */
	struct gw_publish_request request;
	struct gw_arena texts;
	struct gw_checkpoint_proof proof;
	char origin_path[PATH_MAX];
	struct gw_publish_job first; /* It gathers the result, and lends the first precision's base to the others. */
	gw_publish_done *done;
	void *ctx;
};

static struct gw_publication *publication_of(struct gw_ticket *ticket)
{
	return (struct gw_publication *)(void *)ticket;
}

static void step(struct gw_publication *publication, enum gw_publish_event_kind kind, int err)
{
	gw_publish_driver_step(publication->entry->driver,
			       (struct gw_publish_event){.kind = kind, .ticket = &publication->ticket, .err = err});
}

static void publication_free(struct gw_publication *publication)
{
	gw_arena_reset(&publication->texts);
	free(publication);
}

/* --- what the further precisions publish --- */

/* The precision gets the same number, whatever it has missed. */
static struct gw_publish_request further_adapter(const struct gw_publication *publication)
{
	const struct gw_publish_result *first = &publication->first.result;
	struct gw_publish_request request = publication->request;

	request.has_version = request.rewind = request.has_bases = 1;
	request.version = first->version;
	request.base_from = first->base_from;
	request.base_to = first->base_to;
	request.step = request.run_name = "";
	return request;
}

static struct gw_publish_job *lend_first_base(struct gw_publication *publication)
{
	publication->first.resident = &publication->entry->base;
	gw_publisher_equip(publication->entry, &publication->first);
	return &publication->first;
}

/* Whether the newest version may take the place of a first checkpoint that is unusable. Only the first masters can
 * settle which rule has made a reference, so ranks are asked once for the checkpoint, as in release 0.4.0, before they
 * have sent anything. */
static int may_begin_with_newest(const struct gw_publication *publication)
{
	const enum gw_ticket_source source = publication->ticket.source;
	const int precedes_ranks = source == GW_TICKET_ORIGINS || source == GW_TICKET_CATCH_UP;
	const int has_failed_before = publication->at->last_error.text[0] != 0;

	if (!precedes_ranks || !publication->at->precision.reference[0])
		return 1;
	return has_failed_before;
}

static struct gw_publish_request further_version(struct gw_publication *publication)
{
	struct gw_publisher *first = publication->entry;
	const struct gw_publish_request *given = &publication->request;
	struct gw_publish_request request = {.path = given->path,
					     .stamp = publication->first.result.stamp,
					     .run_name = first->rec.run_name,
					     .has_version = 1,
					     .version = first->rec.newest,
					     .is_rollback = given->is_rollback || first->abandoned.number,
					     .restored_run = publication->first.result.restored_run,
					     .anchor = given->anchor,
					     .mirror = given->mirror,
					     .folder = GW_FOLDER_EXPORT,
					     .keep = given->keep,
					     .step = "",
					     .note = "",
					     .adapter = ""};

	if (!gw_precision_has_origin(publication->at)) {
		(void)snprintf(publication->origin_path, sizeof publication->origin_path, "%s/first",
			       publication->at->dir);
		request.path = publication->origin_path;
		request.stamp = 0;
		request.version = first->sources.origin_version;
		request.masters = may_begin_with_newest(publication) ? lend_first_base(publication) : NULL;
	} else if (!request.stamp || request.is_rollback) { /* It is made from the first precision's bits. */
		request.masters = lend_first_base(publication);
	}
	return request;
}

static void add_further_result(struct gw_publication *publication, const struct gw_publish_result *result)
{
	struct gw_publish_result *all = &publication->first.result;
	const char *cause = result->why.text[0] ? result->why.text : gw_err_text(result->err);

	if (result->err && publication->ticket.source == GW_TICKET_ADAPTER) {
		all->err = gw_diag_set(&all->why, GW_EPARTLY, "published as %s, but not in all precisions: %s",
				       publication->entry->policy, cause);
	} else if (result->err) {
		all->err = gw_diag_set(&all->why, GW_EPARTLY, "version %llu is published, but not as %s: %s",
				       (unsigned long long)publication->entry->rec.newest,
				       publication->at->precision.name, cause);
	} else if (publication->ticket.source != GW_TICKET_ADAPTER) {
		all->already &= result->already;
		gw_publish_job_warn(&publication->first, result->note);
	}
}

/* --- running --- */

static void on_recorded(void *ctx)
{
	struct gw_publication *publication = ctx;

	/* A precision that has only got its first checkpoint must still follow, so the first must not move on. */
	if (!publication->at->first || gw_precision_is_current(publication->at))
		step(publication, GW_PUBLISH_RECORDED, 0);
}

static void on_task_done(void *ctx, const struct gw_publish_result *result)
{
	struct gw_publication *publication = ctx;

	if (publication->at == publication->entry)
		publication->first.result = *result;
	else
		add_further_result(publication, result);
	step(publication, GW_PUBLISH_RAN, result->err);
}

static void run(struct gw_publication *publication, struct gw_publisher *p)
{
	const int is_adapter = publication->ticket.source == GW_TICKET_ADAPTER;
	struct gw_publish_request request = publication->request;

	publication->at = p;
	if (p != publication->entry)
		request = is_adapter ? further_adapter(publication) : further_version(publication);
	gw_publish_task_start(is_adapter ? &gw_adapter_stages : &gw_version_stages, p, &request,
			      &(struct gw_publish_task_owner){on_recorded, on_task_done, publication});
}

static void finish(struct gw_publication *publication)
{
	gw_publisher_changed(publication->entry);
	publication->done(publication->ctx, &publication->first.result);
	publication_free(publication);
}

/* --- requests --- */

static int keep_texts(struct gw_publication *publication)
{
	struct gw_publish_request *request = &publication->request;
	const char **texts[] = {&request->path, &request->run_name, &request->step,    &request->mirror,
				&request->keep, &request->note,	    &request->adapter, &request->job};

	for (size_t i = 0; i < sizeof texts / sizeof *texts; i++) {
		*texts[i] = *texts[i] ? gw_arena_copy(&publication->texts, *texts[i], strlen(*texts[i])) : "";
		if (!*texts[i])
			return GW_ENOMEM;
	}
	return 0;
}

static int submit(struct gw_publisher *p, enum gw_ticket_source source, const struct gw_publish_request *request,
		  gw_publish_done *done, void *ctx)
{
	struct gw_publication *publication = calloc(1, sizeof *publication);

	if (!publication)
		return GW_ENOMEM;
	gw_arena_init(&publication->texts, TEXTS_BYTES);
	publication->request = *request;
	if (keep_texts(publication)) {
		publication_free(publication);
		return GW_ENOMEM;
	}
	if (request->proof) {
		publication->proof = *request->proof;
		publication->request.proof = &publication->proof;
	}
	publication->entry = p;
	publication->done = done;
	publication->ctx = ctx;
	publication->ticket = (struct gw_ticket){.source = source,
						 .intent = gw_publish_intent_of(&publication->request),
						 .precision = p->lane,
						 .is_for_one_precision = request->is_for_one_precision};
	step(publication, GW_PUBLISH_REQUEST, 0);
	return 0;
}

static enum gw_ticket_source source_of(const struct gw_publish_request *request)
{
	if (request->adapter && request->adapter[0])
		return GW_TICKET_ADAPTER;
	if (request->assembly)
		return GW_TICKET_RANKS;
	if (request->is_rollback)
		return GW_TICKET_ROLLBACK;
	return request->is_trainers_checkpoint ? GW_TICKET_CHECKPOINT : GW_TICKET_DIRECTORY;
}

int gw_publisher_publish(struct gw_publisher *p, const struct gw_publish_request *req, gw_publish_done *done, void *ctx)
{
	struct gw_publish_result refusal = {0};

	if (!p->first || req->is_for_one_precision)
		return submit(p, source_of(req), req, done, ctx);
	refusal.err = gw_diag_set(&refusal.why, GW_EINVAL, GW_PRECISION_REFUSAL, p->policy, p->first->policy);
	done(ctx, &refusal);
	return 0;
}

void gw_publisher_cancel(struct gw_publisher *p, const void *ctx)
{
	struct gw_ticket *ticket = p->machine->tickets;

	while (ticket && publication_of(ticket)->ctx != ctx)
		ticket = ticket->next;
	if (ticket)
		step(publication_of(ticket), GW_PUBLISH_WITHDRAW, 0);
}

/* A seal that is turned away would fail its version, which the ranks can send to the next daemon instead. */
static int can_be_withdrawn(const struct gw_ticket *ticket)
{
	return !ticket->has_started && (ticket->source == GW_TICKET_DIRECTORY || ticket->source == GW_TICKET_ADAPTER);
}

void gw_publications_withdraw_all(struct gw_publisher *p)
{
	for (struct gw_ticket *ticket = p->machine->tickets; ticket;) {
		if (can_be_withdrawn(ticket)) {
			step(publication_of(ticket), GW_PUBLISH_WITHDRAW, 0);
			ticket = p->machine->tickets; /* The step may have ended other tickets too. */
		} else {
			ticket = ticket->next;
		}
	}
}

static void on_caught_up(void *first, const struct gw_publish_result *result)
{
	gw_publish_driver_step(
		((struct gw_publisher *)first)->driver,
		(struct gw_publish_event){.kind = GW_PUBLISH_CAUGHT_UP, .err = result->err, .text = result->why.text});
}

/* Nobody waits for the result. The log and `health` show a failure. */
static void on_restored_version_followed(void *, const struct gw_publish_result *) {}

static void catch_up(struct gw_publisher *first, enum gw_ticket_source source)
{
	gw_publish_done *done = source == GW_TICKET_RESTORED ? on_restored_version_followed : on_caught_up;

	if (submit(first, source, &(struct gw_publish_request){0}, done, first))
		done(first, &(struct gw_publish_result){.err = GW_ENOMEM});
}

static void handle_ticket(struct gw_publisher *p, const struct gw_publish_action *action)
{
	struct gw_publication *publication = publication_of(action->ticket);

	switch (action->kind) {
	case GW_DO_CATCH_UP:
		catch_up(p, action->source);
		break;
	case GW_DO_RUN:
		run(publication, p);
		break;
	case GW_DO_TURN_AWAY:
		publication->first.result.err =
			gw_diag_set(&publication->first.result.why, GW_EAGAIN,
				    "another version of this policy is being published; try again");
		finish(publication);
		break;
	default:
		assert(action->kind == GW_DO_FINISH);
		finish(publication);
	}
}

int gw_publications_open(struct gw_publisher *p)
{
	struct gw_publish_driver *driver = p->first ? p->first->driver : NULL;
	const unsigned precisions = p->cfg.precisions ? p->cfg.precisions : 1;
	const int err = driver ? 0 : gw_publish_driver_new(&driver, p->cfg.loop, precisions, handle_ticket);

	if (!err)
		gw_publish_driver_add(driver, p);
	return err;
}

void gw_publications_close(struct gw_publisher *p)
{
	assert(!p->first);
	for (struct gw_ticket *ticket = p->machine ? p->machine->tickets : NULL, *next; ticket; ticket = next) {
		next = ticket->next;
		publication_free(publication_of(ticket));
	}
	gw_publish_driver_free(p->driver);
}
