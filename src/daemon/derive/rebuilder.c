#include "daemon/derive/rebuilder.h"

#include <stdlib.h>
#include <string.h>

#include "base/log.h"
#include "base/publish.h"
#include "daemon/derive/deriver.h"

struct gw_rebuilder {
	const struct gw_env *env;
	struct gw_deriver *deriver;
	char *dir;
	struct gw_manifest ordered;   /* without its digests */
	struct gw_rebuild_from *from; /* of the last order, */
	uint8_t *signed_bytes;	      /* and its manifest */
};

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
	struct gw_manifest m;

	if (!err)
		err = gw_root_open_manifest(d->ws.root, raw.p, raw.n, &m, NULL);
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

	if (!anchor)
		return GW_ENOENT;
	free(r->signed_bytes);
	r->signed_bytes = malloc(signed_bytes.n);
	if (!r->signed_bytes)
		return GW_ENOMEM;
	memcpy(r->signed_bytes, signed_bytes.p, signed_bytes.n);
	d = (struct gw_derivation){
		.ws = {.policy = m->policy,
		       .dir = r->dir,
		       .fs = r->env->fs,
		       .store = r->env->store,
		       .root = root,
		       .pool = r->env->pool},
		.chain = {.anchor = {anchor->id, anchor->to, anchor->to}, .version = m->to, .listed = from},
		.object = {.spec.kind = m->kind == GW_KIND_ANCHOR ? GW_KIND_ANCHOR : GW_KIND_TRANSITION,
			   .action = {.kind = GW_OBJECT_VERIFY, .manifest = {r->signed_bytes, signed_bytes.n}}}};
	return gw_deriver_start(r->deriver, &d);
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
	free(r->from);
	free(r->signed_bytes);
	free(r->dir);
	free(r);
}
