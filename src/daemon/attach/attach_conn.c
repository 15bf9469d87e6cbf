#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <unistd.h>

#include "base/log.h"
#include "base/stall.h"
#include "daemon/attach/attach_inside.h"
#include "io/os/pidfd.h"

static const uint64_t declare_ns = GW_ENGINE_STEP_NS;

/* --- ends --- */

void gw_attach_conn_free(struct gw_attach_conn *c)
{
	if (!c)
		return;
	gw_attach_memory_free(c);
	(void)gw_shm_unmap(&c->files);
	gw_decl_free(c->decl);
	free(c);
}

void gw_attach_conn_refuse(struct gw_attach_conn *c, const struct gw_refusal *no)
{
	struct gw_msg m = {.type = GW_MSG_eng_refused};
	struct gw_m_eng_refused *r = &m.u.eng_refused;

	c->let_go = 1;
	if (!c->peer)
		return;
	r->err = no->err;
	r->tensor = (struct gw_text){.p = no->tensor, .n = strlen(no->tensor)};
	r->element = no->element;
	r->expected = no->expected;
	r->found = no->found;
	r->text = (struct gw_text){.p = no->why.text, .n = strlen(no->why.text)};
	(void)gw_peer_send(c->peer, &m, NULL, 0);
	gw_peer_finish(c->peer);
}

void gw_attach_conn_let_go(struct gw_attach_conn *c, const char *text)
{
	struct gw_msg m = {.type = GW_MSG_eng_bye};

	c->let_go = 1;
	if (!c->peer)
		return;
	m.u.eng_bye.text = (struct gw_text){.p = text, .n = strlen(text)};
	(void)gw_peer_send(c->peer, &m, NULL, 0);
	gw_peer_finish(c->peer);
}

static int refuse(struct gw_attach_conn *c, int err, const char *text)
{
	struct gw_refusal no = {0};

	gw_refuse(&no, err, NULL, "%s", text[0] ? text : gw_err_text(err));
	GW_LOG(rank_refused, "error", no.why.text, NULL);
	gw_attach_conn_refuse(c, &no);
	return 0;
}

/* While it declares itself nothing else tells that its engine goes on computing. */
static void count(struct gw_attach_conn *c, int counts)
{
	if (c->counted == counts)
		return;
	c->counted = counts;
	c->a->computing += counts ? 1u : -1u;
}

void gw_attach_conn_closed(void *ctx)
{
	struct gw_attach_conn *c = ctx;
	struct gw_attach_group *g = c->group;
	struct gw_engine_event ev = {.kind = GW_EE_RANK_DOWN, .rank = c->rank};

	c->peer = NULL;
	gw_attach_memory_lost(c);
	count(c, 0);
	gw_timer_stop(c->a->loop, &c->timer);
	gw_loop_unwatch(c->pidwatch);
	c->pidwatch = NULL;
	if (c->pidfd >= 0)
		close(c->pidfd);
	c->pidfd = -1;
	if (!g) {
		gw_attach_conn_free(c);
		return;
	}
	if (g->dead) {
		gw_attach_group_try_free(g);
		return;
	}
	if (c->let_go)
		return;
	if (c->ops) { /* the machine hears of it after what the workers found */
		c->down = 1;
		return;
	}
	(void)gw_attach_feed(c->a, &ev);
}

static void declare_late(void *ctx)
{
	refuse(ctx, GW_ETIMEOUT, "the engine did not finish declaring its tensors in time");
}

/* The process is gone although its socket is not: a child holds it. */
static void process_ended(void *ctx, uint32_t events)
{
	struct gw_attach_conn *c = ctx;
	struct gw_engine_event ev = {.kind = GW_EE_RANK_DOWN, .rank = c->rank};

	(void)events;
	gw_loop_unwatch(c->pidwatch);
	c->pidwatch = NULL;
	gw_peer_finish(c->peer);
	if (c->let_go || !c->group || c->group->dead)
		return;
	c->let_go = 1;
	if (c->ops)
		c->down = 1;
	else
		(void)gw_attach_feed(c->a, &ev);
}

int gw_attach_conn_opened(void *arg, struct gw_peer *p, const struct gw_seq_peer *who, void **ctx)
{
	struct gw_attach *a = gw_engines_at(arg, 0);
	struct gw_attach_conn *c = calloc(1, sizeof *c);
	int err;

	(void)who;
	if (!c)
		return GW_ENOMEM;
	c->engines = arg;
	c->a = a;
	c->peer = p;
	c->pidfd = -1;
	c->timer = (struct gw_timer){.fire = declare_late, .ctx = c};
	err = gw_decl_new(&c->decl);
	if (!err)
		err = gw_timer_set(a->loop, &c->timer, gw_loop_now_ns(a->loop) + declare_ns);
	if (err) {
		gw_attach_conn_free(c);
		return err;
	}
	if (gw_pidfd_of_peer(gw_peer_fd(p), &c->pidfd)) /* in another PID namespace the socket's own end is the only sign */
		c->pidfd = -1;
	*ctx = c;
	return 0;
}

/* --- declaring --- */

static int new_group(struct gw_attach *a, const struct gw_decl_info *d)
{
	struct gw_attach_group *g = calloc(1, sizeof *g);

	if (!g)
		return GW_ENOMEM;
	g->a = a;
	g->ranks = d->ranks;
	memcpy(g->instance, d->instance, sizeof g->instance);
	g->conns = calloc(d->ranks, sizeof(*g->conns));
	g->mem = calloc(d->ranks, sizeof *g->mem);
	if (!g->conns || !g->mem) {
		free(g->conns);
		free(g->mem);
		free(g);
		return GW_ENOMEM;
	}
	a->group = g;
	return 0;
}

/* Ranks that name different runs hold no version, although its number may be the same. */
static int names_other_run(const struct gw_attach_group *g, const struct gw_decl_info *d)
{
	for (uint32_t i = 0; i < g->ranks; i++)
		if (g->conns[i] && memcmp(gw_decl_info(g->conns[i]->decl)->run, d->run, sizeof d->run) != 0)
			return 1;
	return 0;
}

static int join(struct gw_attach_conn *c)
{
	const struct gw_decl_info *d = gw_decl_info(c->decl);
	struct gw_engine_event ev = {.kind = GW_EE_RANK_UP, .rank = d->rank, .ranks = d->ranks, .version = d->version,
				     .in_process = d->in_process, .computes = d->computes, .doubt = d->doubt, .attempt = d->attempt};
	struct gw_attach *a = gw_engines_place(c->engines, d->instance);
	struct gw_attach_group *g;
	struct gw_device dev;
	int err;

	if (d->doubt)
		ev.version = d->doubt_to;
	if (!a)
		return refuse(c, GW_EEXIST, "cannot attach another engine: the limit serve.engines is reached");
	/* What was begun with the last attach is still being ended, or the rank came twice. */
	if (gw_engine_state(a->engine) != GW_ENGINE_DETACHED)
		return refuse(c, GW_EAGAIN, "the engine's previous connection is still being closed; try again");
	err = gw_attach_memory_ask(c, &dev);
	if (!err)
		err = a->group ? 0 : new_group(a, d);
	if (err)
		return refuse(c, err, "");
	g = a->group;
	if (g->ranks != d->ranks)
		return refuse(c, GW_EINVAL, "the ranks disagree about the number of ranks");
	if (g->conns[d->rank] && g->conns[d->rank]->peer)
		return refuse(c, GW_EEXIST, "this rank of the engine is already attached");
	gw_attach_conn_free(g->conns[d->rank]); /* of a rank that went while the others had not come yet */
	g->conns[d->rank] = NULL;
	if (!d->doubt && names_other_run(g, d))
		ev.version = GW_VERSION_NONE;
	gw_timer_stop(a->loop, &c->timer);
	count(c, 0);
	c->a = a;
	c->group = g;
	c->rank = d->rank;
	g->conns[d->rank] = c;
	g->mem[d->rank] = (struct gw_rank_mem){.dev = dev, .mem = c->mem, .segments = c->segment_n};
	return gw_attach_feed(a, &ev);
}

static int declare(struct gw_attach_conn *c, const struct gw_msg *m, const int *fds, size_t nfds)
{
	struct gw_diag why = {""};
	int err;

	switch (m->type) {
	case GW_MSG_eng_hello:
		err = gw_decl_hello(c->decl, &m->u.eng_hello, &why);
		if (!err)
			err = gw_attach_files_take(c, fds, nfds, &why);
		/* Not before the hello: a notice must be read even if its sender has ended since. */
		if (!err && c->pidfd >= 0 && gw_loop_watch(c->a->loop, c->pidfd, EPOLLIN, process_ended, c, &c->pidwatch))
			c->pidwatch = NULL;
		count(c, m->u.eng_hello.computes || m->u.eng_hello.doubt);
		break;
	case GW_MSG_eng_segment: err = gw_attach_memory_add(c, &m->u.eng_segment, fds, nfds, &why); break;
	case GW_MSG_eng_tensors: err = gw_decl_tensors(c->decl, &m->u.eng_tensors, &why); break;
	case GW_MSG_eng_maps: err = gw_decl_maps(c->decl, &m->u.eng_maps, &why); break;
	case GW_MSG_eng_table: err = gw_decl_table(c->decl, &m->u.eng_table, &why); break;
	case GW_MSG_eng_layouts: err = gw_decl_layouts(c->decl, &m->u.eng_layouts, &why); break;
	case GW_MSG_eng_opaques: err = gw_decl_opaques(c->decl, &m->u.eng_opaques, &why); break;
	case GW_MSG_eng_attach:
		err = gw_decl_end(c->decl, &m->u.eng_attach, &why);
		return err ? refuse(c, err, why.text) : join(c);
	default: err = gw_diag_set(&why, GW_EMALFORMED,
				   "the engine sent a message that is not allowed before it has attached");
	}
	return err ? refuse(c, err, why.text) : 0;
}

/* --- attached --- */

static void did(struct gw_attach_conn *c, const struct gw_m_eng_applied *m)
{
	struct gw_engine_event ev = {.kind = GW_EE_DID, .rank = c->rank, .op = (enum gw_engine_op)m->op,
				     .err = m->err ? GW_EDEVICE : 0};

	ev.found = (struct gw_list_found){.old_n = m->old_n, .new_n = m->new_n, .neither_n = m->neither_n,
					  .bad_segment = m->bad_segment, .bad_at = m->bad_at};
	gw_attach_note_found(c, ev.op, &ev.found);
	(void)gw_attach_feed(c->a, &ev);
}

int gw_attach_conn_message(void *ctx, const struct gw_msg *m, const int *fds, size_t nfds)
{
	struct gw_attach_conn *c = ctx;
	struct gw_engine_event ev = {.rank = c->rank};
	struct gw_msg pong = {.type = GW_MSG_eng_pong};

	if (m->type == GW_MSG_eng_bye)
		return GW_ECLOSED;
	if (m->type == GW_MSG_eng_ping) {
		pong.u.eng_pong.value = m->u.eng_ping.value;
		return gw_peer_send(c->peer, &pong, NULL, 0);
	}
	if (m->type == GW_MSG_eng_pong)
		return 0;
	if (m->type == GW_MSG_eng_notice) {
		gw_engines_take_notice(c->engines, &m->u.eng_notice);
		if (c->group && !c->group->dead && m->u.eng_notice.kind == GW_ENGINE_NOTICE_STOPPED)
			gw_attach_blame(c->group, m->u.eng_notice.text.p, m->u.eng_notice.text.n);
		return 0;
	}
	if (!c->group)
		return declare(c, m, fds, nfds);
	switch (m->type) {
	case GW_MSG_eng_staged:
		ev.kind = m->u.eng_staged.preparing ? GW_EE_PREPARING : GW_EE_TAKEN;
		ev.version = m->u.eng_staged.to;
		/* Whatever the engine side calls it, it is an error of ours to know. */
		ev.err = m->u.eng_staged.err < 0 && m->u.eng_staged.err > -1000 ? (int)m->u.eng_staged.err
										: m->u.eng_staged.err ? GW_EINVAL : 0;
		break;
	case GW_MSG_eng_paused:
		ev.kind = GW_EE_PAUSED;
		ev.version = m->u.eng_paused.to;
		break;
	case GW_MSG_eng_resumed:
		ev.kind = GW_EE_RESUMED;
		ev.version = m->u.eng_resumed.version;
		break;
	case GW_MSG_eng_applied:
		if (m->u.eng_applied.op < GW_OP_CHECK || m->u.eng_applied.op > GW_OP_UNDO)
			return GW_EMALFORMED;
		did(c, &m->u.eng_applied);
		return 0;
	default: return GW_EMALFORMED;
	}
	(void)gw_attach_feed(c->a, &ev); /* out of place: an answer to what no longer matters */
	return 0;
}
