#include "daemon/derive/rebuilder.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/log.h"
#include "base/publish.h"
#include "daemon/derive/deriver.h"

/* The directory for the work that starts from one anchor. Its name is never used again, so it can be removed at
 * leisure. */
struct place {
	struct gw_job removal;
	struct place *next;
	struct gw_fs *fs;
	struct gw_digest anchor;
	char *path;
	int unwanted; /* remove it when the work that uses it ends */
};

struct gw_rebuilder {
	const struct gw_env *env;
	struct gw_deriver *deriver;
	char *dir;
	struct place *places;
	struct place *in_use;	      /* NULL while idle */
	struct gw_manifest ordered;   /* without its digests */
	struct gw_rebuild_from *from; /* of the last order, */
	uint8_t *signed_bytes;	      /* and its manifest */
};

/* --- directories --- */

static void place_free(struct place *p)
{
	free(p->path);
	free(p);
}

static int removal_work(struct gw_job *job, unsigned worker)
{
	const struct place *p = (struct place *)(void *)job;

	(void)worker;
	return gw_publish_remove(p->fs, p->path);
}

static void removal_done(struct gw_job *job, int err)
{
	(void)err; /* the next start removes it */
	place_free((struct place *)(void *)job);
}

static struct place **place_of(struct gw_rebuilder *r, const struct gw_digest *anchor)
{
	struct place **at = &r->places;

	while (*at && !gw_digest_equal(&(*at)->anchor, anchor))
		at = &(*at)->next;
	return at;
}

void gw_rebuilder_dropped(struct gw_rebuilder *r, const struct gw_digest *object)
{
	struct place **at = place_of(r, object), *p = *at;

	if (!p)
		return;
	p->unwanted = 1;
	if (p == r->in_use)
		return;
	*at = p->next;
	p->removal = (struct gw_job){.work = removal_work, .done = removal_done};
	if (gw_workers_submit(r->env->workers, &p->removal))
		place_free(p);
}

/* The job that uses the directory creates it. */
static int place_make(struct gw_rebuilder *r, const struct gw_digest *anchor, struct place **out)
{
	struct gw_fs *fs = r->env->fs;
	struct place *p = calloc(1, sizeof *p);
	char name[20];
	int err;

	if (!p)
		return GW_ENOMEM;
	(void)snprintf(name, sizeof name, "%llx", (unsigned long long)gw_fs_nonce(fs));
	*p = (struct place){.fs = fs, .anchor = *anchor, .path = gw_path_join(r->dir, name)};
	err = p->path ? 0 : GW_ENOMEM;
	if (err)
		place_free(p);
	else
		*out = p;
	return err;
}

static int remove_left_over(void *ctx, const char *name)
{
	const struct gw_rebuilder *r = ctx;
	char *path = gw_path_join(r->dir, name);

	if (path)
		(void)gw_publish_remove(r->env->fs, path);
	free(path);
	return 0;
}

/* --- orders --- */

static void answer(struct gw_rebuilder *r, int err, const char *text)
{
	const struct gw_manifest *m = &r->ordered;

	if (err)
		GW_LOG(rebuild_failed, GW_LOG_VERSION(m->policy, m->run, m->to), "error",
		       text[0] ? text : gw_err_text(err), NULL);
	else
		gw_log(m->kind == GW_KIND_ANCHOR ? GW_LOGGED(anchor_rebuilt) : GW_LOGGED(skip_rebuilt),
		       GW_LOG_VERSION(m->policy, m->run, m->to), "bytes", GW_LOG_U64(m->object_bytes), NULL);
	gw_env_post(r->env, &(struct gw_event){.kind = GW_EV_REBUILT, .object = m->id, .err = err});
}

static void done(void *ctx, const struct gw_derivation *d, int err)
{
	const struct gw_bytes raw = d->object.action.manifest;
	struct gw_rebuilder *r = ctx;
	struct place *p = r->in_use;
	struct gw_manifest m;

	if (!err)
		err = gw_root_open_manifest(d->ws.root, raw.p, raw.n, &m, NULL);
	r->in_use = NULL;
	if (err || p->unwanted || d->object.spec.kind == GW_KIND_ANCHOR)
		gw_rebuilder_dropped(r, &p->anchor);
	if (!err)
		gw_env_post(r->env, &(struct gw_event){
					    .kind = GW_EV_MANIFEST, .host = GW_HOST_SELF, .manifest = &m, .raw = raw});
	answer(r, err, d->why.text);
}

static int start(struct gw_rebuilder *r, const struct gw_rebuild_from *from, struct gw_bytes signed_bytes,
		 const struct gw_root *root)
{
	const struct gw_manifest *m = &r->ordered, *anchor = from->base[0]
								     ? m
								     : gw_board_manifest(gw_node_board(r->env->node),
											 &from->anchor, NULL);
	struct gw_derivation d;
	struct place **place = place_of(r, &from->anchor);
	int err = anchor ? 0 : GW_ENOENT;

	if (!err && !*place)
		err = place_make(r, &from->anchor, place);
	if (err)
		return err;
	free(r->signed_bytes);
	r->signed_bytes = malloc(signed_bytes.n);
	if (!r->signed_bytes)
		return GW_ENOMEM;
	memcpy(r->signed_bytes, signed_bytes.p, signed_bytes.n);
	d = (struct gw_derivation){
		.ws = {.policy = m->policy,
		       .dir = (*place)->path,
		       .fs = r->env->fs,
		       .store = r->env->store,
		       .root = root},
		.chain = {.anchor = {anchor->id, anchor->to, anchor->to}, .version = m->to, .listed = from},
		.object = {.spec.kind = m->kind == GW_KIND_ANCHOR ? GW_KIND_ANCHOR : GW_KIND_TRANSITION,
			   .action = {.kind = GW_OBJECT_VERIFY, .manifest = {r->signed_bytes, signed_bytes.n}}}};
	err = gw_deriver_start(r->deriver, &d);
	if (!err)
		r->in_use = *place;
	return err;
}

void gw_rebuilder_order(struct gw_rebuilder *r, const struct gw_action *act, const struct gw_root *root)
{
	struct gw_bytes signed_bytes;
	const struct gw_manifest *m = gw_board_manifest(gw_node_board(r->env->node), &act->object, &signed_bytes);
	int err;

	free(r->from); /* The board orders one object at a time. */
	r->from = malloc(act->data.n);
	if (r->from)
		memcpy(r->from, act->data.p, act->data.n);
	r->ordered = m ? *m : (struct gw_manifest){.id = act->object};
	r->ordered.digests = NULL;
	err = !r->from ? GW_ENOMEM : m ? start(r, r->from, signed_bytes, root) : GW_ENOENT;
	if (err)
		answer(r, err, "");
}

/* --- life --- */

int gw_rebuilder_new(struct gw_rebuilder **out, const struct gw_env *env)
{
	struct gw_rebuilder *r = calloc(1, sizeof *r);
	int err;

	if (!r)
		return GW_ENOMEM;
	r->env = env;
	r->dir = gw_path_join(env->cfg->host_state, "rebuild");
	err = r->dir ? gw_deriver_new(&r->deriver, env->loop, done, r) : GW_ENOMEM;
	if (err) {
		gw_rebuilder_free(r);
		return err;
	}
	(void)gw_fs_list(env->fs, r->dir, remove_left_over, r);
	*out = r;
	return 0;
}

void gw_rebuilder_free(struct gw_rebuilder *r)
{
	if (!r)
		return;
	gw_deriver_free(r->deriver);
	while (r->places) {
		struct place *p = r->places;

		r->places = p->next;
		place_free(p);
	}
	free(r->from);
	free(r->signed_bytes);
	free(r->dir);
	free(r);
}
