#include "daemon/control/seed_requests.h"

#include <stdlib.h>
#include <string.h>

#include "board/board.h"
#include "daemon/control/control.h"
#include "base/utf8.h"
#include "daemon/publish/publish_inside.h"
#include "daemon/publish/recognise.h"
#include "io/os/clock.h"
#include "report/record.h"
#include "swarm/swarm.h"

#define BUSY_NS 60000000000ull /* since a host asked for a piece of it */

/* NULL: who asked is told. */
static struct gw_publisher *publisher(const struct gw_seed_requests *c, uint64_t who, struct gw_text policy)
{
	char name[GW_POLICY_NAME_MAX + 1];
	struct gw_publisher *p;

	(void)snprintf(name, sizeof name, "%.*s", (int)policy.n, policy.p);
	p = gw_publishers_find(c->publishers, name);
	if (!p)
		gw_control_reply(c->control, who, GW_EINVAL, gw_publishers_why_none(c->publishers, name));
	return p;
}

static int next_stored(const struct gw_seed_requests *c, const struct gw_publisher *p, size_t *at, struct gw_board_stored *o)
{
	while (gw_board_stored(gw_node_board(c->publishers->env->node), at, o))
		if (!strcmp(o->manifest->policy, p->policy))
			return 1;
	return 0;
}

/* --- status --- */

/* Just after a start the board may not have the manifest yet: then its size is 0. */
static struct gw_r_seed_entry entry(const struct gw_seed_requests *c, uint16_t kind, const struct gw_head_entry *e)
{
	const struct gw_manifest *m = gw_board_manifest(gw_node_board(c->publishers->env->node), &e->manifest, NULL);

	return (struct gw_r_seed_entry){.kind = kind,
					.from = m ? m->from : e->from,
					.to = m ? m->to : e->to,
					.bytes = m ? m->object_bytes : 0,
					.name = gw_text_of(""),
					.published_ns = m ? m->created_ns : 0};
}

static void list_entries(const struct gw_seed_requests *c, const struct gw_publish_record *r, struct gw_m_ctl_seed_state *s)
{
	for (uint32_t i = 0; i < r->anchor_count; i++)
		s->listed.v[s->listed.n++] = entry(c, GW_KIND_ANCHOR, &r->anchors[i]);
	for (uint32_t i = 0; i < r->skip_count; i++)
		s->listed.v[s->listed.n++] = entry(c, GW_KIND_TRANSITION, &r->skips[i]);
	for (uint32_t i = 0; i < r->adapters.count; i++) {
		struct gw_r_seed_entry *e = &s->listed.v[s->listed.n++];

		*e = entry(c, GW_KIND_ADAPTER, &(struct gw_head_entry){.manifest = r->adapters.v[i].manifest});
		e->name = gw_text_of(r->adapters.v[i].name);
		e->version = r->adapters.v[i].version;
	}
}

static void status(const struct gw_seed_requests *c, uint64_t who, const struct gw_publisher *p)
{
	const struct gw_manifest *newest = gw_board_manifest(gw_node_board(c->publishers->env->node), &p->rec.manifest, NULL);
	struct gw_r_seed_entry listed[2 * GW_HEAD_LIST_MAX + GW_HEAD_ADAPTERS_MAX];
	struct gw_msg m = {.type = GW_MSG_ctl_seed_state};
	struct gw_m_ctl_seed_state *s = &m.u.ctl_seed_state;
	struct gw_board_stored o;
	struct gw_diag mirror;

	gw_publisher_mirror_trouble(p, &mirror);
	*s = (struct gw_m_ctl_seed_state){.policy = gw_text_of(p->policy),
					  .run_name = gw_text_of(p->rec.run_name),
					  .newest = p->rec.newest,
					  .abandoned = p->abandoned.number,
					  .published_ns = newest ? newest->created_ns : 0,
					  .publishing = (uint8_t)gw_publisher_is_busy(p),
					  .last_error = gw_text_of(p->last_error.text[0] ? p->last_error.text : p->lost_version.text),
					  .mirror = gw_text_of(p->mirror && gw_utf8_printable(p->cfg.mirror, strlen(p->cfg.mirror))
								 ? p->cfg.mirror : ""),
					  .mirrored = p->mirror ? gw_mirror_keeper_newest(p->mirror) : UINT64_MAX,
					  .mirror_error = gw_text_of(mirror.text),
					  .listed.v = listed};
	memcpy(s->run, p->rec.run, sizeof s->run);
	list_entries(c, &p->rec, s);
	for (size_t at = 0; next_stored(c, p, &at, &o); s->objects++)
		s->stored_bytes += o.manifest->object_bytes;
	gw_control_send(c->control, who, &m);
}

/* --- gc --- */

/* A listed anchor, the skip from there, or a step behind these. */
static int is_on_listed_way(const struct gw_publish_record *r, const struct gw_manifest *m)
{
	for (uint32_t i = 0; i < r->anchor_count; i++) {
		const struct gw_head_entry *last = &r->anchors[i];

		for (uint32_t k = 0; k < r->skip_count; k++)
			if (r->skips[k].from == r->anchors[i].to)
				last = &r->skips[k];
		if (m->to > last->to || gw_digest_equal(&m->id, &last->manifest) ||
		    gw_digest_equal(&m->id, &r->anchors[i].manifest))
			return 1;
	}
	return gw_digest_equal(&m->id, &r->manifest);
}

static int is_listed_adapter(const struct gw_publish_record *r, const struct gw_manifest *m)
{
	for (uint32_t i = 0; i < r->adapters.count; i++)
		if (gw_digest_equal(&m->id, &r->adapters.v[i].manifest))
			return 1;
	return 0;
}

static int is_spare(const struct gw_seed_requests *c, const struct gw_publish_record *r, const struct gw_board_stored *o,
		    uint64_t keep)
{
	const struct gw_manifest *m = o->manifest;
	struct gw_swarm_object w = {0};

	(void)gw_swarm_object(gw_node_swarm(c->publishers->env->node), &m->id, &w);
	if (!r->anchor_count) /* It is being derived from the objects of an earlier run. */
		return 0;
	if (m->kind == GW_KIND_ADAPTER)
		return !o->needed && !is_listed_adapter(r, m);
	if (o->needed || !gw_manifest_applies(m) || (m->kind == GW_KIND_BRIDGE && !memcmp(m->run, r->run, sizeof r->run)) ||
	    (w.asked_ns && gw_clock_mono_ns() < w.asked_ns + BUSY_NS))
		return 0;
	return memcmp(m->run, r->run, sizeof r->run) || (!is_on_listed_way(r, m) && r->newest - m->to >= keep);
}

/* Chosen first, since every step of the node may change the board. */
static int collect(const struct gw_seed_requests *c, uint64_t who, const struct gw_publisher *p, const struct gw_m_ctl_collect *q)
{
	struct gw_digest *spare = calloc(GW_BOARD_MANIFESTS_MAX, sizeof *spare);
	struct gw_m_ctl_collected sum = {0};
	struct gw_board_stored o;

	if (!spare)
		return GW_ENOMEM;
	for (size_t at = 0; next_stored(c, p, &at, &o);) {
		if (is_spare(c, &p->rec, &o, q->keep)) {
			spare[sum.objects++] = o.manifest->id;
			sum.bytes += o.manifest->object_bytes;
		} else {
			sum.kept_bytes += o.manifest->object_bytes;
		}
	}
	for (uint32_t i = 0; !q->dry_run && i < sum.objects; i++)
		gw_env_post(c->publishers->env, &(struct gw_event){.kind = GW_EV_COLLECT, .object = spare[i]});
	free(spare);
	gw_control_send(c->control, who, &(struct gw_msg){.type = GW_MSG_ctl_collected, .u.ctl_collected = sum});
	return 0;
}

static void withdraw(const struct gw_seed_requests *c, uint64_t who, struct gw_publisher *p, struct gw_text adapter)
{
	struct gw_diag why = {""};
	char name[GW_ADAPTER_NAME_MAX + 1];
	int err = gw_publisher_withdraw(p, adapter, &why);

	(void)snprintf(name, sizeof name, "%.*s", (int)adapter.n, adapter.p);
	gw_owners_forgive(p, name);
	gw_control_reply(c->control, who, err, why.text);
}

/* --- recognising directories --- */

struct asker {
	struct gw_control *control;
	uint64_t who;
};

static void recognised(void *ctx, const struct gw_recognition *r)
{
	struct asker *a = ctx;
	char clean[sizeof r->why.text];

	(void)gw_utf8_clean(clean, sizeof clean, r->why.text);
	if (r->err)
		gw_control_reply(a->control, a->who, r->err, clean);
	else
		gw_control_send(a->control, a->who,
				&(struct gw_msg){.type = GW_MSG_ctl_recognised, .u.ctl_recognised = {(uint8_t)r->match, gw_text_of(clean)}});
	free(a);
}

static int recognise(const struct gw_seed_requests *c, uint64_t who, struct gw_publisher *p, const struct gw_m_ctl_recognise *m)
{
	char path[1025], step[256], adapter[GW_ADAPTER_NAME_MAX + 1];
	struct asker *a = malloc(sizeof *a);
	int err;

	if (!a)
		return GW_ENOMEM;
	*a = (struct asker){c->control, who};
	(void)snprintf(path, sizeof path, "%.*s", (int)m->path.n, m->path.n ? m->path.p : "");
	(void)snprintf(step, sizeof step, "%.*s", (int)m->step.n, m->step.n ? m->step.p : "");
	(void)snprintf(adapter, sizeof adapter, "%.*s", (int)m->adapter.n, m->adapter.n ? m->adapter.p : "");
	err = gw_publisher_recognise(p, &(struct gw_recognise_request){path, step, adapter, m->version}, recognised, a);
	if (err)
		free(a);
	return err;
}

int gw_seed_requests_handle(const struct gw_seed_requests *c, uint64_t who, const struct gw_msg *m)
{
	struct gw_publisher *p;

	switch (m->type) {
	case GW_MSG_ctl_seed:
		if ((p = publisher(c, who, m->u.ctl_seed.policy)))
			status(c, who, p);
		return 0;
	case GW_MSG_ctl_collect:
		p = publisher(c, who, m->u.ctl_collect.policy);
		return p ? collect(c, who, p, &m->u.ctl_collect) : 0;
	case GW_MSG_ctl_recognise:
		p = publisher(c, who, m->u.ctl_recognise.policy);
		return p ? recognise(c, who, p, &m->u.ctl_recognise) : 0;
	case GW_MSG_ctl_withdraw:
		if ((p = publisher(c, who, m->u.ctl_withdraw.policy)))
			withdraw(c, who, p, m->u.ctl_withdraw.adapter);
		return 0;
	default:
		return GW_EUNKNOWN;
	}
}
