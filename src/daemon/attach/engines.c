#include "daemon/attach/engines.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/log.h"
#include "base/utf8.h"
#include "daemon/attach/attach_inside.h"
#include "daemon/attach/scrub.h"

#define NOTICE_NS 10000000000ull

struct notice {
	uint64_t until_ns;
	char text[512];
};

struct gw_engines {
	struct gw_loop *loop;
	struct notice notices[GW_ENGINE_NOTICES];
	struct gw_supervision supervision;
	struct gw_server *server;
	uint32_t n;
	struct gw_attach *v[GW_ENGINES_MAX];
	struct gw_scrub scrubs[GW_ENGINES_MAX];
};

struct gw_attach *gw_engines_place(const struct gw_engines *e, const uint8_t instance[16])
{
	struct gw_attach *empty = NULL;

	for (uint32_t i = 0; i < e->n; i++) {
		const struct gw_attach_group *g = e->v[i]->group;

		if (g && !memcmp(g->instance, instance, sizeof g->instance))
			return e->v[i];
		if (!g && !empty)
			empty = e->v[i];
	}
	return empty;
}

int gw_engines_new(struct gw_engines **out, struct gw_loop *loop, struct gw_workers *workers, struct gw_pool *pool,
		   const struct gw_attach_config *cfg, void *const *ctx, uint32_t n, struct gw_diag *why)
{
	struct gw_engines *e = calloc(1, sizeof *e);
	struct gw_server_config server = {.path = cfg->path, .group = cfg->group, .peers_max = GW_PLAN_RANKS_MAX + 16,
					  .fds_max = 1, .opened = gw_attach_conn_opened,
					  .message = gw_attach_conn_message, .closed = gw_attach_conn_closed, .arg = e};
	int err = 0;

	if (!e)
		return GW_ENOMEM;
	e->loop = loop;
	for (; !err && e->n < n; e->n += !err)
		err = gw_attach_new(&e->v[e->n], loop, workers, pool, cfg, ctx[e->n]);
	if (!err)
		err = gw_server_new(&e->server, loop, &server, why);
	if (err) {
		gw_engines_free(e);
		return err;
	}
	for (uint32_t i = 0; i < n; i++)
		gw_scrub_begin(&e->scrubs[i], loop, e->v[i], cfg->scrub_every_ns);
	*out = e;
	return 0;
}

void gw_engines_stop(struct gw_engines *e)
{
	for (uint32_t i = 0; e && i < e->n; i++) {
		gw_scrub_end(&e->scrubs[i]);
		gw_attach_stop(e->v[i]);
	}
}

void gw_engines_free(struct gw_engines *e)
{
	if (!e)
		return;
	gw_server_free(e->server);
	for (uint32_t i = 0; i < e->n; i++) {
		gw_scrub_end(&e->scrubs[i]); /* a start that fails frees the engines without stopping them */
		gw_attach_free(e->v[i]);
	}
	free(e);
}

uint32_t gw_engines_count(const struct gw_engines *e)
{
	return e->n;
}

struct gw_attach *gw_engines_at(const struct gw_engines *e, uint32_t i)
{
	return e->v[i];
}

struct gw_weight_bytes gw_engines_bytes(const struct gw_engines *e)
{
	struct gw_weight_bytes sum = {0};
	struct gw_attach_status st;

	for (uint32_t i = 0; i < e->n; i++) {
		gw_attach_status(e->v[i], &st);
		sum.in_place += st.bytes.in_place;
		sum.by_loader += st.bytes.by_loader;
		sum.unverified += st.bytes.unverified;
	}
	return sum;
}

struct gw_supervision *gw_engines_supervision(struct gw_engines *e)
{
	return &e->supervision;
}

/* --- notices --- */

void gw_engines_take_notice(struct gw_engines *e, const struct gw_m_eng_notice *m)
{
	static const char *const names[GW_ENGINE_NOTICES] = {NULL, "fallback", "not_following", "stopped", "cost"};
	uint64_t now_ns = gw_loop_now_ns(e->loop);
	char raw[512], text[512];
	struct notice *n;

	if (m->kind == GW_ENGINE_NOTICE_NONE || m->kind >= GW_ENGINE_NOTICES)
		return; /* a newer library may know more kinds */
	n = &e->notices[m->kind];
	(void)snprintf(raw, sizeof raw, "%.*s", (int)m->text.n, m->text.n ? m->text.p : "");
	(void)gw_utf8_clean(text, sizeof text, raw[0] ? raw : "the engine gave no reason; read its log");
	if (now_ns >= n->until_ns || strcmp(text, n->text) != 0)
		GW_LOG(engine_notice, "kind", names[m->kind], "text", text, NULL);
	memcpy(n->text, text, sizeof n->text);
	n->until_ns = now_ns + NOTICE_NS;
}

static int any_unanswered(const struct gw_engines *e)
{
	for (uint32_t i = 0; i < e->n; i++)
		if (gw_attach_unanswered_ns(e->v[i]) >= GW_ENGINES_PATIENCE_NS)
			return 1;
	return 0;
}

enum gw_engine_notice gw_engines_notice(const struct gw_engines *e, const char **text)
{
	enum gw_engine_notice kind = GW_ENGINE_NOTICE_STOPPED;

	for (uint32_t i = 0; i < e->n; i++)
		if (e->v[i]->group && e->v[i]->group->files.outdated[0]) {
			*text = e->v[i]->group->files.outdated;
			return kind;
		}
	while (kind != GW_ENGINE_NOTICE_NONE && gw_loop_now_ns(e->loop) >= e->notices[kind].until_ns)
		kind--;
	*text = e->notices[kind].text;
	if (kind == GW_ENGINE_NOTICE_NONE && gw_loop_now_ns(e->loop) < e->notices[GW_ENGINE_NOTICE_COST].until_ns)
		*text = e->notices[GW_ENGINE_NOTICE_COST].text;
	if (kind >= GW_ENGINE_NOTICE_NOT_FOLLOWING || !any_unanswered(e))
		return kind;
	*text = "an attached engine does not answer the daemon's request to stage a version or to pause for it; it may be in a long "
		"step, so read its log, and restart the engine if it hangs";
	return GW_ENGINE_NOTICE_NOT_FOLLOWING;
}
