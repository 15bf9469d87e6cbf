/* What the other files, and the rest of the daemon, ask about a publisher. */
#include <string.h>

#include "base/log.h"
#include "daemon/publish/publish_inside.h"
#include "report/record.h"

#define BASE_KEPT_NS 3600000000000ull /* after its last use */

const char *gw_publisher_policy(const struct gw_publisher *p)
{
	return p->cfg.policy;
}

uint64_t gw_publisher_newest(const struct gw_publisher *p)
{
	return p->rec.newest;
}

uint64_t gw_publisher_abandoned(const struct gw_publisher *p)
{
	return p->abandoned.number;
}

const uint8_t *gw_publisher_run(const struct gw_publisher *p)
{
	return p->rec.run;
}

const char *gw_publisher_run_name(const struct gw_publisher *p)
{
	return p->rec.run_name;
}

int gw_publisher_lacks_anchor(const struct gw_publisher *p)
{
	return p->rec.newest != NO_VERSION && !p->rec.anchor_count;
}

int gw_publisher_is_busy(const struct gw_publisher *p)
{
	return gw_publish_is_busy(p->machine, p->lane);
}

int gw_publisher_is_base_free(const struct gw_publisher *p)
{
	return gw_publish_is_base_free(p->machine, p->lane);
}

void gw_publisher_progress(const struct gw_publisher *p, struct gw_r_host_status *r)
{
	const struct gw_ticket *ticket = p->first ? NULL : gw_publish_travelling(p->machine);

	while (ticket && p->lane < ticket->precision && p->next)
		p = p->next;
	gw_meter_read(&p->meter, r);
}

/* The head in the mirror ages while an update is under way, so half of its lifetime counts as too long. */
void gw_publisher_mirror_trouble(const struct gw_publisher *p, struct gw_diag *out)
{
	out->text[0] = 0;
	if (p->mirror)
		gw_mirror_keeper_trouble(p->mirror, p->cfg.head_expiry_ns / 2, out);
}

void gw_publisher_changed(void *ctx)
{
	const struct gw_publisher *p = ctx;

	if (p->cfg.changed)
		p->cfg.changed(p->cfg.mesh_ctx);
}

void gw_publisher_log(const struct gw_publisher *p, const struct gw_log_event *what, uint64_t number,
		      uint64_t object_bytes)
{
	gw_log(what, GW_LOG_VERSION(p->cfg.policy, p->rec.run, number), "bytes", GW_LOG_U64(object_bytes), NULL);
}

void gw_publisher_keep_base(struct gw_publisher *p)
{
	p->is_base_whole = p->base.image && gw_image_is_whole(p->base.image);
	(void)gw_timer_set(p->cfg.loop, &p->idle, gw_loop_now_ns(p->cfg.loop) + BASE_KEPT_NS);
}

/* --- what work needs --- */

struct gw_workspace gw_publisher_workspace(const struct gw_publisher *p)
{
	return (struct gw_workspace){.policy = p->policy,
				     .dir = p->dir,
				     .fs = p->cfg.fs,
				     .store = p->cfg.store,
				     .root = p->cfg.root,
				     .pool = p->cfg.pool};
}

struct gw_chain gw_publisher_chain(const struct gw_publisher *p)
{
	const struct gw_head_entry *skip = gw_publish_record_skip_from_start(&p->rec);
	struct gw_chain c = gw_publisher_lacks_anchor(p) ? p->first_anchor.chain : (struct gw_chain){0};

	c.last = p->rec.manifest;
	c.version = p->rec.newest;
	if (skip)
		c.cumulative = skip->manifest;
	if (p->rec.anchor_count)
		c.anchor = p->rec.anchors[p->rec.anchor_count - 1];
	return c;
}

void gw_publisher_equip(struct gw_publisher *p, struct gw_publish_job *j)
{
	j->ws = gw_publisher_workspace(p);
	j->ws.pool = &p->meter.pool;
	j->ws.meter = &p->meter;
	j->chain = j->newest = gw_publisher_chain(p);
	j->predecessor = j->chain.last;
	j->bridges = p->bridges;
	j->object.action.signer = p->cfg.release;
	j->base_in_file = p->cfg.base_in_file;
	j->compact = p->cfg.compact;
	j->rules = p->rules.rules;
	j->origin = p->rules.checkpoint;
	j->trial = 0;
	j->refuses_non_finite = p->cfg.refuses_non_finite;
	j->divergence = p->divergence;
	memcpy(j->run, p->rec.run, sizeof j->run);
}

int gw_publisher_open_mirror(struct gw_publisher *p, const char *where, struct gw_mirror_folder *f,
			     struct gw_workers **workers, struct gw_diag *why)
{
	enum { UPLOADS_MAX = 64 };
	const struct gw_publisher_config *c = &p->cfg;
	int err;

	*f = (struct gw_mirror_folder){.fs = c->fs,
				       .store = c->store,
				       .root = c->root,
				       .dir = where,
				       .stop = &p->uploads_stopped,
				       .spared = &p->mirror_spared};
	*workers = c->workers;
	if (!gw_s3_is_url(where))
		return 0;
	if (atomic_load(&p->uploads_stopped))
		return GW_EINTR;
	err = p->uploads ? 0 : gw_workers_new(&p->uploads, c->loop, 1, UPLOADS_MAX, why);
	*workers = p->uploads;
	return err ? err : gw_mirror_bucket_new(&f->bucket, c->settings, c->fs, where, &p->uploads_stopped, why);
}

void gw_publish_result_pack(struct gw_m_ctl_published *p, const char *policy, const struct gw_publish_result *res)
{
	p->policy = gw_text_of(policy);
	memcpy(p->run, res->run, sizeof p->run);
	p->from = res->from;
	p->version = res->version;
	p->anchor = (uint8_t)res->anchor;
	p->already = (uint8_t)res->already;
	memcpy(p->manifest, res->manifest.b, sizeof p->manifest);
	p->patch_bytes = res->patch_bytes;
	p->object_bytes = res->object_bytes;
	p->full_bytes = res->full_bytes;
	p->changed = res->changed;
	p->elements = res->elements;
	p->pieces = res->pieces;
	p->took_ns = res->took_ns;
	p->note = gw_text_of(res->note);
}
