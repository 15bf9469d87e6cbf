/* A rank connects, declares its memory and tensors, and joins its engine. After that, its messages become events. */
#include <sys/epoll.h>
#include <unistd.h>

#include "base/stall.h"
#include "base/utf8.h"
#include "daemon/attach/inner.h"
#include "daemon/attach/reader.h"
#include "io/os/process/pidfd.h"
#include "wire/codec.h"

#define DECLARE_NS GW_ENGINE_STEP_NS
#define NOTICE_NS 10000000000ull
#define STARTUP_FILES_MAX_BYTES ((uint64_t)GW_CHECKPOINT_OTHERS_MAX * GW_OTHER_FILE_MAX)

struct rank_connection {
	struct gw_engines *engines;
	struct gw_attach_rank *rank;
	unsigned is_serving_unattached;
	struct gw_timer deadline; /* for the declaration */
	int pidfd;
	struct gw_watch *process;
};

/* Returns NULL if the rank has not joined an engine yet, or no longer belongs to one. */
static struct gw_attach_driver *driver_of(const struct rank_connection *c)
{
	const uint32_t number = c->rank->info->rank;

	for (struct gw_attach_driver *d = c->engines->drivers; d < c->engines->drivers + c->engines->cfg.engines; d++)
		if (d->instance && number < d->instance->rank_count && d->instance->ranks[number] == c->rank)
			return d;
	return NULL;
}

static void end_declaration(struct rank_connection *c)
{
	gw_timer_stop(c->engines->cfg.loop, &c->deadline);
	c->engines->serving_unattached -= c->is_serving_unattached;
	c->is_serving_unattached = 0;
}

/* --- Disconnecting --- */

static void lose_rank(struct rank_connection *c)
{
	struct gw_attach_driver *d = driver_of(c);

	gw_loop_unwatch(c->process);
	c->process = NULL;
	c->rank->peer = NULL;
	if (d && !c->rank->list_jobs) /* Otherwise the end of that job reports the loss. */
		(void)gw_driver_event(d,
				      (struct gw_engine_event){.kind = GW_EE_RANK_DOWN, .rank = c->rank->info->rank});
}

static void on_closed(void *ctx)
{
	struct rank_connection *c = ctx;

	if (c->rank->info->kind == GW_SHARE_OWN && c->rank->device.ops)
		gw_reader_end(&c->rank->device);
	end_declaration(c);
	lose_rank(c);
	if (c->pidfd >= 0)
		(void)close(c->pidfd);
	gw_attach_rank_release(c->rank);
	free(c);
}

/* A child of the rank's process may keep the socket open. */
static void on_process_ended(void *ctx, uint32_t events)
{
	struct rank_connection *c = ctx;

	(void)events;
	if (c->rank->peer)
		gw_peer_finish(c->rank->peer);
	lose_rank(c);
}

static void refuse(struct rank_connection *c, int err, const char *reason)
{
	struct gw_refusal no = {0};

	(void)gw_refuse(&no, err, NULL, "%s", reason);
	GW_LOG(rank_refused, "error", reason, NULL);
	gw_attach_rank_refuse(c->rank, &no);
}

static void on_deadline(void *ctx)
{
	refuse(ctx, GW_ETIMEOUT, "the engine did not finish declaring its tensors in time");
}

/* --- Attaching --- */

/* Returns the driver that has other ranks of that engine, or else the first free one, or else NULL. */
static struct gw_attach_driver *choose_driver(struct gw_engines *e, const uint8_t instance[16])
{
	struct gw_attach_driver *chosen = NULL;

	for (struct gw_attach_driver *d = e->drivers; d < e->drivers + e->cfg.engines; d++)
		if (d->instance ? !memcmp(d->instance->id, instance, sizeof d->instance->id) : !chosen)
			chosen = d;
	return chosen;
}

/* Ranks that name different runs hold no common version, even if the numbers are the same. */
static uint64_t claimed_version(const struct gw_instance *in, const struct gw_decl_info *info)
{
	if (info->doubt)
		return info->doubt_to;
	for (uint32_t i = 0; i < in->rank_count; i++)
		if (in->ranks[i] && memcmp(in->ranks[i]->info->run, info->run, sizeof info->run) != 0)
			return GW_VERSION_NONE;
	return info->version;
}

static int join_engine(struct rank_connection *c, struct gw_diag *why)
{
	const struct gw_decl_info *info = c->rank->info;
	struct gw_attach_driver *d = choose_driver(c->engines, info->instance);
	struct gw_attach_rank **slot;
	int err;

	if (!d)
		return gw_diag_set(why, GW_EEXIST, "cannot attach another engine: the limit serve.engines is reached");
	if (gw_engine_state(d->machine) != GW_ENGINE_DETACHED)
		return gw_diag_set(why, GW_EAGAIN, "the engine's previous connection is still being closed; try again");
	err = gw_attach_rank_open_reader(c->rank, d->cfg->gpu_memory);
	if (err)
		return err;
	if (!d->instance && !(d->instance = gw_instance_new(d->cfg, info)))
		return GW_ENOMEM;
	if (d->instance->rank_count != info->ranks)
		return gw_diag_set(why, GW_EINVAL, "the ranks disagree about the number of ranks");
	slot = &d->instance->ranks[info->rank];
	if (*slot && (*slot)->peer)
		return gw_diag_set(why, GW_EEXIST, "this rank of the engine is already attached");
	gw_attach_rank_release(*slot); /* It may have left before the others arrived. */
	*slot = c->rank;
	c->rank->refs++;
	end_declaration(c);
	err = gw_driver_event(d, (struct gw_engine_event){.kind = GW_EE_RANK_UP,
							  .rank = info->rank,
							  .ranks = info->ranks,
							  .version = claimed_version(d->instance, info),
							  .in_process = info->in_process,
							  .computes = info->computes,
							  .doubt = info->doubt,
							  .attempt = info->attempt});
	if (!err && d->instance && gw_engine_state(d->machine) != GW_ENGINE_DETACHED)
		gw_engines_note_return(c->engines, d);
	return err ? GW_ECLOSED : 0;
}

static int take_hello(struct rank_connection *c, const struct gw_m_eng_hello *m, int files_fd, struct gw_diag *why)
{
	uint64_t bytes;
	int err = gw_decl_hello(c->rank->decl, m, why);

	if (!c->is_serving_unattached && (m->computes || m->doubt)) {
		c->is_serving_unattached = 1;
		c->engines->serving_unattached++;
	}
	if (err)
		return err;
	if (!m->converts_to.p) /* Every supported library sends this field, even if it is empty. */
		return gw_diag_set(why, GW_EVERSION,
				   "the engine's libgodwit is older than " GW_OLDEST_RELEASE
				   "; upgrade Godwit in the engine's environment, and restart the engine");
	/* The process is not watched earlier, because a notice must be read even if its sender has ended since. */
	if (c->pidfd >= 0 && gw_loop_watch(c->engines->cfg.loop, c->pidfd, EPOLLIN, on_process_ended, c, &c->process))
		c->process = NULL;
	if (files_fd < 0)
		return 0;
	err = gw_memfd_check(files_fd, GW_SEAL_SIZE, STARTUP_FILES_MAX_BYTES, &bytes, why);
	return err ? err : gw_shm_map(files_fd, (size_t)bytes, 0, &c->rank->startup_files);
}

static int take_declaration(struct rank_connection *c, const struct gw_msg *m, const int *fds, size_t nfds,
			    struct gw_diag *why)
{
	struct gw_decl *decl = c->rank->decl;
	int err;

	switch (m->type) {
	case GW_MSG_eng_hello:
		return take_hello(c, &m->u.eng_hello, nfds ? fds[0] : -1, why);
	case GW_MSG_eng_segment:
		return gw_attach_rank_add_segment(c->rank, &m->u.eng_segment, fds, nfds, why);
	case GW_MSG_eng_tensors:
		return gw_decl_tensors(decl, &m->u.eng_tensors, why);
	case GW_MSG_eng_maps:
		return gw_decl_maps(decl, &m->u.eng_maps, why);
	case GW_MSG_eng_table:
		return gw_decl_table(decl, &m->u.eng_table, why);
	case GW_MSG_eng_layouts:
		return gw_decl_layouts(decl, &m->u.eng_layouts, why);
	case GW_MSG_eng_opaques:
		return gw_decl_opaques(decl, &m->u.eng_opaques, why);
	case GW_MSG_eng_attach:
		err = gw_decl_end(decl, &m->u.eng_attach, why);
		return err ? err : join_engine(c, why);
	default:
		return gw_diag_set(why, GW_EMALFORMED,
				   "the engine sent a message that is not allowed before it has attached");
	}
}

/* --- Other messages --- */

static void take_notice(struct gw_engines *e, struct gw_attach_driver *d, const struct gw_m_eng_notice *m)
{
	const enum gw_engine_notice code = gw_engine_notice_of(m->kind, m->code);
	const uint64_t now_ns = gw_loop_now_ns(e->cfg.loop);
	char raw[sizeof e->notices->text], text[sizeof raw];

	if (code == GW_ENGINE_NOTICE_NONE)
		return; /* A newer library may know more kinds. */
	(void)snprintf(raw, sizeof raw, "%.*s", (int)m->text.n, m->text.n ? m->text.p : "");
	(void)gw_utf8_clean(text, sizeof text, raw[0] ? raw : "the engine gave no reason; read its log");
	if (now_ns >= e->notices[code].until_ns || strcmp(text, e->notices[code].text) != 0)
		GW_LOG(engine_notice, "kind", gw_engine_notice_name(code), "text", text, NULL);
	memcpy(e->notices[code].text, text, sizeof text);
	e->notices[code].until_ns = now_ns + NOTICE_NS;
	if (d && gw_engine_notice_kind(code) == GW_ENGINE_NOTICE_STOPPED)
		gw_driver_explain_disconnect(d, raw);
}

/* A rank that was too late for one list finds its kept changes replaced by those of the next attempt, which is sound.
 */
static int refuses_earlier_list(const struct gw_write_lists *lists, uint32_t rank, const struct gw_m_eng_staged *m)
{
	return m->missing_kept && lists && lists->headers[rank]->kept != m->missing_kept;
}

static int take_answer(struct gw_attach_driver *d, uint32_t rank, const struct gw_msg *m)
{
	const struct gw_m_eng_staged *staged = &m->u.eng_staged;
	const struct gw_m_eng_applied *applied = &m->u.eng_applied;
	struct gw_engine_event ev = {.rank = rank};

	if (m->type == GW_MSG_eng_staged) {
		if (refuses_earlier_list(d->instance->lists, rank, staged))
			return 0;
		ev.kind = staged->preparing ? GW_EE_PREPARING : GW_EE_TAKEN;
		ev.version = staged->to;
		ev.err = staged->err <= 0 && staged->err > -1000 ? (int)staged->err : GW_EINVAL;
		ev.found = (struct gw_list_found){.new_n = staged->new_n,
						  .neither_n = staged->neither_n,
						  .bad_segment = staged->bad_segment,
						  .bad_at = staged->bad_at};
	} else if (m->type == GW_MSG_eng_paused) {
		ev.kind = GW_EE_PAUSED;
		ev.version = m->u.eng_paused.to;
	} else if (m->type == GW_MSG_eng_resumed) {
		ev.kind = GW_EE_RESUMED;
		ev.version = m->u.eng_resumed.version;
		ev.stalled_ns = m->u.eng_resumed.stalled_ns < INT64_MAX / 2 ? m->u.eng_resumed.stalled_ns : 0;
	} else if (m->type == GW_MSG_eng_applied && applied->op >= GW_OP_CHECK && applied->op <= GW_OP_SWAP) {
		if (d->instance->ranks[rank]->list_jobs) /* A rank cannot answer for the daemon's own work. */
			return 0;
		ev.kind = GW_EE_DID;
		ev.op = (enum gw_engine_op)applied->op;
		ev.err = applied->err ? GW_EDEVICE : 0;
		ev.found = (struct gw_list_found){.old_n = applied->old_n,
						  .new_n = applied->new_n,
						  .neither_n = applied->neither_n,
						  .bad_segment = applied->bad_segment,
						  .bad_at = applied->bad_at};
	} else {
		return GW_EMALFORMED;
	}
	(void)gw_driver_event(d, ev); /* The machine ignores an answer that no longer matters. */
	return 0;
}

static int on_message(void *ctx, const struct gw_msg *m, const int *fds, size_t nfds)
{
	struct rank_connection *c = ctx;
	struct gw_attach_driver *d = driver_of(c);
	struct gw_diag why = {""};
	int err;

	assert(c->rank->peer);
	if (m->type == GW_MSG_eng_bye)
		return GW_ECLOSED;
	if (m->type == GW_MSG_eng_ping) {
		const struct gw_msg pong = {.type = GW_MSG_eng_pong, .u.eng_pong.value = m->u.eng_ping.value};

		return gw_peer_send(c->rank->peer, &pong, NULL, 0);
	}
	if (m->type == GW_MSG_eng_notice)
		take_notice(c->engines, d, &m->u.eng_notice);
	if (m->type == GW_MSG_eng_notice || m->type == GW_MSG_eng_pong)
		return 0;
	if (d)
		return take_answer(d, c->rank->info->rank, m);
	err = take_declaration(c, m, fds, nfds, &why);
	if (err == GW_ECLOSED) /* A daemon that is stopping refuses nobody, so that the rank tries the next daemon. */
		return err;
	if (err)
		refuse(c, err, gw_attach_explain(&why, err));
	return 0;
}

static int on_opened(void *arg, struct gw_peer *peer, const struct gw_seq_peer *who, void **ctx)
{
	struct gw_engines *e = arg;
	struct rank_connection *c = malloc(sizeof *c);

	(void)who;
	if (!c)
		return GW_ENOMEM;
	*c = (struct rank_connection){.engines = e, .rank = gw_attach_rank_new(peer)};
	c->deadline = (struct gw_timer){.fire = on_deadline, .ctx = c};
	if (!c->rank || gw_timer_set(e->cfg.loop, &c->deadline, gw_loop_now_ns(e->cfg.loop) + DECLARE_NS)) {
		gw_attach_rank_release(c->rank);
		free(c);
		return GW_ENOMEM;
	}
	if (gw_pidfd_of_peer(gw_peer_fd(peer), &c->pidfd)) /* This fails for a process in another PID namespace. */
		c->pidfd = -1;
	*ctx = c;
	return 0;
}

int gw_engines_listen(struct gw_engines *e, const char *path, struct gw_diag *why)
{
	const struct gw_server_config server = {.path = path,
						.group = e->cfg.group,
						.peers_max = GW_PLAN_RANKS_MAX + 16,
						.fds_max = 1,
						.opened = on_opened,
						.message = on_message,
						.closed = on_closed,
						.arg = e};

	return gw_server_new(&e->server, e->cfg.loop, &server, why);
}
