/* The ranks of one engine, their write lists, and the daemon's messages to them. */
#include <unistd.h>

#include "daemon/attach/inner.h"
#include "engine/client.h"

struct gw_write_lists *gw_write_lists_new(uint32_t ranks, const uint8_t run[16], uint64_t from, uint64_t to)
{
	struct gw_write_lists *lists = calloc(1, sizeof *lists + ranks * sizeof *lists->files);

	if (!lists)
		return NULL;
	*lists = (struct gw_write_lists){.refs = 1, .from = from, .to = to, .page_fd = -1, .count = ranks};
	memcpy(lists->run, run, sizeof lists->run);
	lists->headers = calloc(ranks, sizeof(struct gw_list_header *));
	if (lists->headers)
		return lists;
	free(lists);
	return NULL;
}

void gw_write_lists_release(struct gw_write_lists *lists)
{
	if (!lists || --lists->refs)
		return;
	for (uint32_t i = 0; i < lists->count; i++)
		gw_memfd_grow_free(&lists->files[i]);
	(void)gw_shm_unmap(&lists->page);
	if (lists->page_fd >= 0)
		(void)close(lists->page_fd);
	if (lists->patch)
		lists->patch->release(lists->patch);
	gw_publish_abort(&lists->table_draft);
	gw_table_free(lists->base);
	gw_table_free(lists->table);
	free(lists->headers);
	free(lists);
}

struct gw_instance *gw_instance_new(const struct gw_attach_config *cfg, const struct gw_decl_info *first)
{
	struct gw_instance *in = calloc(1, sizeof *in + first->ranks * sizeof(struct gw_attach_rank *));

	if (!in)
		return NULL;
	*in = (struct gw_instance){.refs = 1, .cfg = cfg, .rank_count = first->ranks};
	memcpy(in->id, first->instance, sizeof in->id);
	in->memory = calloc(first->ranks, sizeof *in->memory);
	if (in->memory)
		return in;
	free(in);
	return NULL;
}

void gw_instance_release(struct gw_instance *in)
{
	if (!in || --in->refs)
		return;
	gw_plan_free(in->plan);
	for (uint32_t i = 0; i < in->rank_count; i++)
		gw_attach_rank_release(in->ranks[i]);
	gw_write_lists_release(in->lists);
	gw_startup_free(&in->files.startup);
	gw_table_free(in->table);
	free(in->memory);
	free(in);
}

void gw_instance_status(const struct gw_instance *in, struct gw_engine_status *status)
{
	uint32_t declared = 0, loaders = 0;

	for (uint32_t i = 0; i < in->rank_count; i++) {
		const struct gw_decl_info *info = in->ranks[i] ? in->ranks[i]->info : NULL;

		if (!info)
			continue;
		declared++;
		loaders += info->loader_copies != 0;
		status->workers += !info->loader_copies && in->ranks[i]->peer;
		status->keeps_kv_cache |= info->keeps_kv_cache;
		status->went_on |= info->computes;
		(void)snprintf(status->engine, sizeof status->engine, "%s %s", info->engine, info->engine_version);
		if (info->converts_to[0])
			memcpy(status->converts_to, info->converts_to, sizeof status->converts_to);
		if (info->address[0])
			memcpy(status->address, info->address, sizeof status->address);
	}
	/* Until all ranks are there, an engine with loader copies is taken to have one such rank for each worker. */
	status->workers_wanted = loaders && declared < in->rank_count ? in->rank_count / 2 : in->rank_count - loaders;
	status->outdated = status->state == GW_ENGINE_POISONED && in->files.outdated[0];
	status->bytes = in->bytes;
	if (status->holds == GW_VERSION_NONE) {
		status->may_compute |= status->went_on && status->state != GW_ENGINE_POISONED;
		status->bytes.unverified += in->bytes.in_place + in->bytes.by_loader;
		status->bytes.in_place = status->bytes.by_loader = 0;
	}
	memcpy(status->instance, in->id, sizeof status->instance);
	if (in->lists)
		memcpy(status->staged_run, in->lists->run, sizeof status->staged_run);
	if (in->table)
		memcpy(status->run, gw_table_run(in->table), sizeof status->run);
}

/* --- Messages --- */

static struct gw_text text_of(const char *s)
{
	return (struct gw_text){.p = s, .n = strnlen(s, GW_ATTACH_TEXT_MAX)};
}

/* If this fails, the server closes the connection, and the state machine hears of that. */
static void send_to(const struct gw_attach_rank *r, const struct gw_msg *m, const int fds[2])
{
	if (r->peer)
		(void)gw_peer_send(r->peer, m, fds, fds ? 2 : 0);
}

static void send_last(struct gw_attach_rank *r, const struct gw_msg *m)
{
	send_to(r, m, NULL);
	if (r->peer)
		gw_peer_finish(r->peer);
	r->peer = NULL;
}

void gw_attach_rank_refuse(struct gw_attach_rank *r, const struct gw_refusal *no)
{
	send_last(r, &(struct gw_msg){.type = GW_MSG_eng_refused,
				      .u.eng_refused = {.err = no->err,
							.tensor = {no->tensor, strlen(no->tensor)},
							.element = no->element,
							.expected = no->expected,
							.found = no->found,
							.text = text_of(no->why.text)}});
}

void gw_attach_rank_dismiss(struct gw_attach_rank *r, const char *reason)
{
	send_last(r, &(struct gw_msg){.type = GW_MSG_eng_bye, .u.eng_bye.text = text_of(reason)});
}

static void send_list(const struct gw_instance *in, uint32_t rank)
{
	const struct gw_write_lists *lists = in->lists;
	struct gw_msg m = {.type = GW_MSG_eng_stage, .u.eng_stage = {.from = lists->from, .to = lists->to}};

	memcpy(m.u.eng_stage.run, lists->run, sizeof lists->run);
	memcpy(m.u.eng_stage.plan, gw_plan_digest(in->plan)->b, sizeof m.u.eng_stage.plan);
	m.u.eng_stage.list_bytes = lists->headers[rank]->bytes;
	m.u.eng_stage.records = lists->headers[rank]->records;
	m.u.eng_stage.prepare = !lists->superseded;
	m.u.eng_stage.gpu_memory = in->cfg->gpu_memory;
	send_to(in->ranks[rank], &m, (int[]){lists->files[rank].fd, lists->page_fd});
}

void gw_instance_send(const struct gw_instance *in, const struct gw_engine_action *a, const struct gw_engine_command *c)
{
	static const char waits[] = GW_ENGINE_WAITS_TEXT;
	struct gw_msg m;

	switch (a->kind) {
	case GW_EA_HAND:
		assert(in->lists && in->lists->to == a->version);
		send_list(in, a->rank);
		return;
	case GW_EA_ATTACH_OK:
		m = (struct gw_msg){.type = GW_MSG_eng_attach_ok, .u.eng_attach_ok.version = a->version};
		memcpy(m.u.eng_attach_ok.plan, gw_plan_digest(in->plan)->b, sizeof m.u.eng_attach_ok.plan);
		memcpy(m.u.eng_attach_ok.run, gw_table_run(in->table), sizeof m.u.eng_attach_ok.run);
		break;
	case GW_EA_UNSTAGE:
		m = (struct gw_msg){.type = GW_MSG_eng_unstage, .u.eng_unstage.to = in->lists->to};
		break;
	case GW_EA_PAUSE:
		m = (struct gw_msg){.type = GW_MSG_eng_pause, .u.eng_pause.to = a->version};
		break;
	case GW_EA_OP:
		m = (struct gw_msg){.type = GW_MSG_eng_apply, .u.eng_apply.to = a->version};
		m.u.eng_apply.swaps = a->op == GW_OP_SWAP;
		m.u.eng_apply.op = (uint8_t)(a->op == GW_OP_SWAP ? GW_OP_CHECK : a->op);
		break;
	case GW_EA_SETTLE:
		m = (struct gw_msg){.type = GW_MSG_eng_settle, .u.eng_settle.to = a->version};
		m.u.eng_settle.decision = (uint8_t)a->decision;
		break;
	case GW_EA_RESUME:
		assert(gw_table_version(in->table) == a->version);
		m = (struct gw_msg){.type = GW_MSG_eng_resume, .u.eng_resume.version = a->version};
		memcpy(m.u.eng_resume.run, gw_table_run(in->table), sizeof m.u.eng_resume.run);
		break;
	case GW_EA_RELOAD:
		assert(c && c->kind == GW_EC_RELOAD);
		m = (struct gw_msg){.type = GW_MSG_eng_reload, .u.eng_reload.version = a->version};
		memcpy(m.u.eng_reload.run, c->run, sizeof m.u.eng_reload.run);
		m.u.eng_reload.path = text_of(c->directory);
		m.u.eng_reload.text = text_of(c->reason);
		break;
	case GW_EA_POISON:
	case GW_EA_WAIT:
		m = (struct gw_msg){
			.type = GW_MSG_eng_poison,
			.u.eng_poison.text =
				text_of(a->kind == GW_EA_WAIT ? waits : gw_attach_explain(&in->refusal.why, a->err))};
		if (in->plan) /* An engine that attached in doubt has none yet. */
			memcpy(m.u.eng_poison.plan, gw_plan_digest(in->plan)->b, sizeof m.u.eng_poison.plan);
		break;
	default:
		return;
	}
	if (m.type == GW_MSG_eng_attach_ok || m.type == GW_MSG_eng_unstage || m.type == GW_MSG_eng_poison)
		for (uint32_t i = 0; i < in->rank_count; i++)
			send_to(in->ranks[i], &m, NULL);
	else
		send_to(in->ranks[a->rank], &m, NULL);
}
