/* Carries out the machine's actions for ranks and their version. */
#include <assert.h>
#include <stdio.h>
#include <string.h>
#include <sys/socket.h>

#include "daemon/ranks/server.h"
#include "io/os/sockets/seqpacket.h"

static void report(struct gw_version_driver *driver, struct gw_publish_event event)
{
	event.precision = driver->publisher->lane;
	gw_publish_driver_step(driver->publisher->driver, event);
}

/* --- ranks --- */

static void welcome(struct gw_rank_connection *c)
{
	const struct gw_publisher *p = c->driver->publisher;
	struct gw_msg m = {.type = GW_MSG_pub_welcome};
	struct gw_m_pub_welcome *w = &m.u.pub_welcome;
	struct gw_policy_facts facts;

	gw_checkpoint_check_abandon(c->check); /* The machine has not asked for it. */
	c->check = NULL;
	c->has_arrived = !c->rank.index;
	if (c->has_arrived)
		gw_connection_tell_pool(c, GW_JOB_ARRIVED);
	if (c->has_arrived && c->rank.rewinds)
		gw_connection_tell_pool(c, GW_JOB_REWOUND);
	gw_publisher_describe(p, &facts);
	if (c->rank.rewinds) /* The other ranks may be welcomed before rank 0 has rewound the run. */
		w->newest = c->rank.first_version;
	else
		w->newest = gw_rank_continues_run(&c->rank, &facts) ? facts.newest : GW_NO_VERSION;
	w->note = gw_text_of(c->note);
	w->knows_rewind = w->knows_tokens = 1;
	w->instance = c->server->instance;
	w->steps_after = c->steps.after;
	memcpy(w->manifest, p->rec.manifest.b, sizeof w->manifest);
	memcpy(w->abandoned, p->abandoned.manifest.b, sizeof w->abandoned);
	gw_connection_send(c, &m, -1);
}

static void open_version(struct gw_version_driver *driver, const struct gw_rank_connection *leader)
{
	assert(!driver->assembly);
	driver->newest = (struct gw_publish_job){.resident = &driver->publisher->base};
	gw_publisher_equip(driver->publisher, &driver->newest);
	driver->newest.ws.reads_damaged = 1;
	driver->newest.watch.since = leader->begun;
	memcpy(driver->keep, leader->keep, sizeof driver->keep);
	driver->remark[0] = 0;
	driver->trial = 0;
	driver->spoilt = 0;
}

static void describe_base(const struct gw_version_driver *driver, struct gw_m_pub_begun *out)
{
	const struct gw_publish_job *newest = &driver->newest;
	const struct gw_base *base = newest->resident;

	out->from = newest->chain.version;
	out->base = base->id;
	out->base_bytes = base->memory.n;
	out->tensors = gw_image_tensors(base->image);
	out->layout = gw_image_layout(base->image);
	out->all_rules = newest->rules;
	out->checkpoint = gw_text_of(driver->publisher->rules.checkpoint);
	memcpy(out->run, newest->run, sizeof out->run);
	memcpy(out->manifest, base->manifest.b, sizeof out->manifest);
}

static void admit(struct gw_rank_connection *c, int is_new)
{
	struct gw_version_driver *driver = c->driver;
	const struct gw_rank_version *v = driver->version;
	const struct gw_rank *rank = &c->rank;
	char precisions[GW_PRECISIONS_MAX * (GW_POLICY_NAME_MAX + 1)];
	struct gw_msg m = {.type = GW_MSG_pub_begun};
	struct gw_m_pub_begun *begun = &m.u.pub_begun;

	if (is_new) {
		gw_assembly_expect_claims(driver->assembly, rank->index, gw_connection_place(c)->owns_tiles);
		memset(driver->taken_batches[rank->index], 0, sizeof *driver->taken_batches);
	}
	gw_assembly_begin_pass(driver->assembly, rank->index, GW_PASS_CLAIMS);
	describe_base(driver, begun);
	begun->version = v->number;
	begun->is_shared = rank->is_shared != 0;
	begun->is_restoring = v->is_restoring != 0;
	begun->is_collecting = v->is_collecting != 0;
	begun->lost_first = driver->lost_first;
	begun->lost_end = driver->lost_end;
	begun->job = v->begin.job;
	begun->precisions.p = precisions;
	for (const struct gw_publisher *p = driver->publisher->next; p && rank->begin.puts_precisions; p = p->next)
		begun->precisions.n += (size_t)sprintf(precisions + begun->precisions.n, "%s,", p->policy);
	gw_connection_send(c, &m, begun->base_bytes ? driver->newest.resident->fd : -1);
}

static void proceed(struct gw_rank_connection *c)
{
	const enum gw_batch_pass pass = gw_connection_place(c)->passes;
	struct gw_msg m = {.type = GW_MSG_pub_proceed};

	if (pass == GW_PASS_BODIES)
		m.u.pub_proceed.models = (struct gw_bytes){c->driver->models.p, c->driver->models.n};
	gw_assembly_begin_pass(c->driver->assembly, c->rank.index, pass);
	c->pass_batches = 0;
	gw_connection_send(c, &m, -1);
}

void gw_version_driver_send_corrections(struct gw_rank_connection *c)
{
	struct gw_assembly *assembly = c->driver->assembly;
	uint8_t records[GW_OLD_BITS_MAX];
	const size_t n = gw_assembly_next_corrections(assembly, c->rank.index, records);
	enum gw_corrections corrections = GW_CORRECTIONS_SENT;

	assert(c->rank.phase == GW_RANK_FETCHING);
	if (n)
		gw_connection_send(c, &(struct gw_msg){.type = GW_MSG_pub_old, .u.pub_old.records = {records, n}}, -1);
	else
		corrections = gw_assembly_is_corrected(assembly, c->rank.index) ? GW_CORRECTIONS_DONE
										: GW_CORRECTIONS_PENDING;
	gw_connection_report(c, (struct gw_publish_event){.kind = GW_PUBLISH_CORRECTED, .corrections = corrections});
}

static void send_result(struct gw_rank_connection *c, const struct gw_publish_result *result, int is_preview)
{
	struct gw_msg m = {.type = GW_MSG_ctl_published};

	gw_publish_result_pack(&m.u.ctl_published, c->driver->publisher->policy, result);
	m.u.ctl_published.is_preview = is_preview != 0;
	gw_connection_send(c, &m, -1);
}

/* --- work --- */

static void on_work_done(struct gw_job *job, int err)
{
	struct gw_version_driver *driver = (struct gw_version_driver *)(void *)job;
	struct gw_publisher *p = driver->publisher;

	if (driver->server->is_stopping) /* The ranks send the version again to the next daemon. */
		return;
	if (driver->order.work.kind != GW_WORK_CLEAR)
		gw_deriver_hold(p->deriver, 0);
	for (struct gw_rank *rank = p->machine->lanes[p->lane].ranks; rank; rank = rank->next)
		if (gw_connection_of(rank)->is_held)
			gw_connection_resume(gw_connection_of(rank));
	report(driver, (struct gw_publish_event){.kind = GW_PUBLISH_WORK_DONE,
						 .err = err,
						 .text = driver->newest.result.why.text,
						 .is_store_damaged = driver->is_store_damaged});
}

static void start_work(struct gw_version_driver *driver)
{
	const struct gw_rank_version *v = driver->version;
	struct gw_publisher *p = driver->publisher;

	if (driver->server->is_stopping)
		return;
	driver->order.work = v->work;
	driver->order.begin = v->begin;
	driver->order.number = v->number;
	driver->order.ranks = v->ranks;
	driver->order.is_restoring = v->is_restoring;
	driver->order.is_collecting = v->is_collecting;
	/* A new anchor may have replaced the objects that led to the version when it was opened. */
	driver->newest.chain = gw_publisher_chain_before(p, v->number);
	driver->newest.result.why.text[0] = 0;
	driver->is_store_damaged = 0;
	if (v->work.kind != GW_WORK_CLEAR)
		gw_deriver_hold(p->deriver, gw_publisher_lacks_anchor(p));
	driver->job = (struct gw_job){.work = gw_version_driver_work, .done = on_work_done};
	if (gw_workers_submit(driver->server->work, &driver->job))
		on_work_done(&driver->job, GW_EAGAIN);
}

/* --- sealing --- */

/* If this daemon dies before it has answered, a rank tells by the manifest whether its version was published. */
static void preview(void *ctx, const struct gw_publish_result *result)
{
	const struct gw_version_driver *driver = ctx;
	const struct gw_rank_version *v = driver->version;

	gw_publisher_save_ranks(driver->publisher, &result->manifest, gw_version_tokens(v));
	for (const struct gw_rank_place *place = v->places; place < v->places + v->ranks; place++)
		if (place->rank)
			send_result(gw_connection_of(place->rank), result, 1);
}

static void on_sealed(void *ctx, const struct gw_publish_result *result)
{
	struct gw_version_driver *driver = ctx;
	struct gw_publisher *p = driver->publisher;
	const struct gw_m_pub_begin *begin = &driver->version->begin;
	const int is_in_doubt = result->in_doubt || result->err == GW_EPARTLY;

	if (result->already)
		gw_publisher_save_ranks(p, &p->rec.manifest, gw_version_tokens(driver->version));
	if (driver->version->is_restoring || driver->version->is_collecting)
		gw_repair_retry(p->repair);
	if (!result->err && !p->first && begin->turn == 1)
		gw_job_events_put(&driver->server->env->job_events, p->policy, GW_JOB_PUBLISHED, begin->job);
	driver->result = *result;
	report(driver, (struct gw_publish_event){.kind = GW_PUBLISH_SEALED,
						 .err = is_in_doubt ? GW_EDOUBT : result->err,
						 .text = result->why.text});
}

static void seal(struct gw_version_driver *driver)
{
	const struct gw_rank_version *v = driver->version;
	struct gw_publish_request request = {.assembly = driver->assembly,
					     .has_version = 1,
					     .version = v->number,
					     .rewind = v->begin.rewind,
					     .note = driver->remark,
					     .is_for_one_precision =
						     v->begin.puts_precisions || driver->publisher->first,
					     .owner = v->owner,
					     .trial = driver->trial | driver->newest.trial,
					     .watch = &driver->newest.watch,
					     .preview = preview,
					     .preview_ctx = driver};
	int err;

	if (driver->server->is_stopping)
		return;
	err = gw_publisher_publish(driver->publisher, &request, on_sealed, driver);
	if (err)
		on_sealed(driver, &(struct gw_publish_result){.err = err});
}

/* --- the port --- */

static void act_on_rank(struct gw_rank_connection *c, const struct gw_publish_action *action)
{
	switch (action->kind) {
	case GW_DO_CHECK:
		gw_checkpoint_check_start(c->check);
		break;
	case GW_DO_WELCOME:
		welcome(c);
		break;
	case GW_DO_OPEN:
		open_version(c->driver, c);
		break;
	case GW_DO_ADMIT:
		admit(c, action->is_new);
		break;
	case GW_DO_CONFIRM:
		gw_connection_send(c, &(struct gw_msg){.type = GW_MSG_pub_receipt}, -1);
		break;
	case GW_DO_ASK_CORRECTIONS:
		gw_assembly_ask_corrections(c->driver->assembly, c->rank.index);
		break;
	case GW_DO_CORRECT:
		if (c->rank.phase == GW_RANK_FETCHING) /* The version may have failed since. */
			gw_version_driver_send_corrections(c);
		break;
	case GW_DO_PROCEED:
		proceed(c);
		break;
	case GW_DO_ANSWER:
		send_result(c, &c->driver->result, 0);
		break;
	case GW_DO_REFUSE:
		gw_connection_send_refusal(c, c->rank.err, c->rank.why.text);
		break;
	default:
		assert(action->kind == GW_DO_DISCONNECT);
		(void)shutdown(gw_channel_fd(c->channel), SHUT_RDWR);
	}
}

static void act(void *driver, const struct gw_publish_action *action)
{
	if (action->kind == GW_DO_WORK)
		start_work(driver);
	else if (action->kind == GW_DO_SEAL)
		seal(driver);
	else
		act_on_rank(gw_connection_of(action->rank), action);
}

static int has_unread_input(const struct gw_rank *rank)
{
	return !gw_seq_wait(gw_channel_fd(gw_connection_of(rank)->channel), 0, 0);
}

void gw_version_driver_init(struct gw_version_driver *driver, struct gw_trainers *server,
			    struct gw_publisher *publisher)
{
	driver->server = server;
	driver->publisher = publisher;
	driver->version = &publisher->machine->lanes[publisher->lane].version;
	gw_publish_driver_attach_ranks(publisher, &(struct gw_ranks_port){act, has_unread_input, driver});
}

void gw_version_driver_end(struct gw_version_driver *driver)
{
	gw_publish_driver_stop(driver->publisher->driver);
	gw_assembly_free(driver->assembly);
	gw_wr_free(&driver->models);
}
