#include "daemon/derive/bridge_making.h"

#include <stdlib.h>
#include <string.h>

#include "base/log.h"
#include "base/publish.h"
#include "daemon/common/anchor_lifetime.h"

static const struct gw_diff_options with_all_files = {.replace = 1, .all_files = 1};

struct making {
	const struct gw_workspace *ws;
	const struct gw_bridge_order *order;
	const struct gw_new_object *made; /* the anchor, */
	struct gw_manifest anchor;	  /* its manifest, */
	struct gw_chain alone;		  /* and the chain that has nothing else */
	char *patch;			  /* a scratch file */
	char *origin;			  /* the directory of the run's base */
	struct gw_diag why;
};

/* Signs and stores the patch in that file. GW_ELIMIT if it saves nothing. */
static int store_bridge(struct making *m, const char *path, struct gw_head_entry source, struct gw_bridge *out)
{
	struct gw_new_object o = {.spec = m->made->spec, .action = m->made->action};
	struct gw_stat st;
	int err = gw_fs_stat(m->ws->fs, path, &st);

	if (!err && st.size >= m->anchor.object_bytes - m->anchor.tensor_table_bytes)
		err = GW_ELIMIT;
	if (err)
		return err;
	o.spec.kind = GW_KIND_BRIDGE;
	o.spec.from = source.to;
	o.spec.previous = source.manifest;
	err = gw_new_object_finish(&o, m->ws, path, &m->why);
	free(o.manifest);
	if (!err)
		*out = (struct gw_bridge){.manifest = o.id, .anchor = m->anchor.id, .source = source};
	return err;
}

/* --- From the previous run --- */

static int compare_runs(struct making *m)
{
	const struct gw_workspace *ws = m->ws;
	struct gw_checkpoint *old = NULL, *next = NULL;
	char *dir = gw_workspace_scratch_path(ws);
	int err = dir ? gw_chain_open_directory(m->order->previous_run, ws, &old, &m->why) : GW_ENOMEM;

	if (!err)
		err = gw_chain_unpack_anchor(&m->alone, ws, dir, &m->why);
	if (!err)
		err = gw_checkpoint_open(&next, ws->fs, dir, &m->why);
	if (!err)
		err = gw_diff(old, next, ws->fs, ws->pool, &with_all_files, m->patch, NULL, &m->why);
	gw_checkpoint_close(old);
	gw_checkpoint_close(next);
	if (dir)
		(void)gw_publish_remove(ws->fs, dir);
	free(dir);
	return err;
}

static int bridge_from_previous_run(struct making *m, struct gw_bridge *out)
{
	const struct gw_chain *old = m->order->previous_run;
	const struct gw_head_entry source = {old->last, old->version, old->version};
	struct gw_manifest old_anchor;
	int err = gw_stored_manifest(m->ws->store, &old->anchor.manifest, &old_anchor);

	/* Engines must be restarted for other start-up files, so this is another model. */
	if (err || gw_anchor_files_tag(&old_anchor) != gw_anchor_files_tag(&m->anchor))
		return err;
	if (m->order->step && gw_digest_equal(&m->order->chain->last, &old->last))
		return store_bridge(m, m->order->step, source, out);
	err = compare_runs(m);
	return err ? err : store_bridge(m, m->patch, source, out);
}

/* --- From the base --- */

/* The base's own anchor needs a bridge only for the files that a host's copy of the weights may lack. */
static int bridge_of_files(struct making *m, struct gw_bridge *out)
{
	int err = gw_chain_fold_files(&m->alone, m->ws, m->patch, &m->why);

	return err ? err : store_bridge(m, m->patch, m->alone.anchor, out);
}

/* The base is about to lose its anchor, so it is kept as a directory. The one that skips were made from will do. */
static int keep_origin(struct making *m, int may_reuse)
{
	char *cached = gw_version_directory(m->ws->dir, m->order->chain->anchor.to);
	int err = cached ? 0 : GW_ENOMEM;

	(void)gw_publish_remove(m->ws->fs, m->origin);
	if (!err && (!may_reuse || gw_publish_move(m->ws->fs, cached, m->origin, NULL)))
		err = gw_chain_unpack_anchor(m->order->chain, m->ws, m->origin, &m->why);
	free(cached);
	return err;
}

/* `first` leads from the base to the previous anchor, and is NULL if that is the base. */
static int compare_with_origin(struct making *m, const struct gw_digest *first)
{
	const struct gw_bridge_order *order = m->order;
	struct gw_checkpoint *origin = NULL;
	int err = gw_checkpoint_open(&origin, m->ws->fs, m->origin, &m->why);

	if (!err && order->verbatim && !order->step)
		err = gw_diff(origin, order->verbatim, m->ws->fs, m->ws->pool, &with_all_files, m->patch, NULL,
			      &m->why);
	else if (!err)
		err = gw_chain_fold_from(order->chain, m->ws, origin, first, order->step, m->patch, &m->why);
	gw_checkpoint_close(origin);
	return err;
}

/* `bridge` is the listed one at first. */
static int bridge_from_base(struct making *m, struct gw_bridge *bridge)
{
	const struct gw_head_entry start = m->order->chain->anchor;
	const struct gw_bridge last = *bridge;
	struct gw_manifest start_manifest;
	int err;

	if (gw_digest_equal(&last.anchor, &start.manifest) && !gw_digest_equal(&last.source.manifest, &last.anchor)) {
		err = compare_with_origin(m, &last.manifest);
		return err ? err : store_bridge(m, m->patch, last.source, bridge);
	}
	err = gw_stored_manifest(m->ws->store, &start.manifest, &start_manifest);
	if (err || !gw_digest_is_zero(&start_manifest.previous))
		return err; /* The run has left its base behind. */
	for (int may_reuse = !m->order->chain->bridges; may_reuse >= 0; may_reuse--) {
		m->why.text[0] = 0;
		err = keep_origin(m, may_reuse);
		if (!err)
			err = compare_with_origin(m, NULL);
		if (!err || err == GW_ENOSPACE || err == GW_EINTR)
			break;
	}
	return err ? err : store_bridge(m, m->patch, start, bridge);
}

/* --- Both --- */

static void report(struct making *m, int err)
{
	if (err && err != GW_ELIMIT && err != GW_EINTR)
		GW_LOG(bridge_failed, GW_LOG_VERSION(m->anchor.policy, m->anchor.run, m->anchor.to), "error",
		       m->why.text[0] ? m->why.text : gw_err_text(err), NULL);
	m->why.text[0] = 0;
	(void)gw_fs_unlink(m->ws->fs, m->patch);
}

void gw_bridges_make(struct gw_bridges *bridges, const struct gw_workspace *ws, const struct gw_new_object *anchor,
		     const struct gw_bridge_order *order)
{
	struct making m = {
		.ws = ws,
		.order = order,
		.made = anchor,
		.alone = gw_chain_of_anchor((struct gw_head_entry){anchor->id, anchor->spec.to, anchor->spec.to}),
		.patch = gw_workspace_scratch_path(ws),
		.origin = gw_path_join(ws->dir, GW_ORIGIN_NAME)};

	if (m.patch && m.origin && !gw_stored_manifest(ws->store, &anchor->id, &m.anchor)) {
		if (order->previous_run)
			report(&m, bridge_from_previous_run(&m, &bridges->from_run));
		if (order->base != GW_LEAVES_BASE)
			report(&m, (order->base == GW_IS_BASE ? bridge_of_files
							      : bridge_from_base)(&m, &bridges->from_base));
	}
	free(m.patch);
	free(m.origin);
}

void gw_bridges_discard(const struct gw_bridges *bridges, struct gw_store *store, const struct gw_digest *anchor)
{
	const struct gw_bridge *both[] = {&bridges->from_run, &bridges->from_base};

	for (size_t i = 0; i < sizeof both / sizeof both[0]; i++)
		if (!gw_digest_is_zero(anchor) && gw_digest_equal(&both[i]->anchor, anchor))
			(void)gw_store_drop(store, &both[i]->manifest, NULL);
}
