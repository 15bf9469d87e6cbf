/* Chooses between the host's base and its own checkpoint directory, and tells the disk's budget which it is. */
#include <string.h>

#include "base/utf8.h"
#include "board/board.h"
#include "daemon/rollout/island_inside.h"

static int is_of_head(const struct gw_rollout *r, const uint8_t run[GW_RUN_BYTES])
{
	const struct gw_head *head = gw_board_head(gw_node_board(r->env->node), r->env->cfg->serve_policy);

	return head && !memcmp(head->run, run, GW_RUN_BYTES);
}

/* Gives the base's version, unless the host's own directory is at least as near to the newest version. */
static int prefers_base(const struct gw_rollout *r, uint8_t run[GW_RUN_BYTES], uint64_t *version)
{
	const struct gw_folders *folders = gw_upkeep_folders(r->upkeep);
	uint8_t own_run[GW_RUN_BYTES];
	uint64_t own_version;

	if (!gw_local_version(r->local, run, version))
		return 0;
	if (!gw_folders_current(folders, own_run, &own_version) || gw_folders_current_is_base(folders))
		return 1;
	return memcmp(run, own_run, GW_RUN_BYTES) != 0 ? is_of_head(r, run) : *version > own_version;
}

/* An engine from whose version no patches lead on must go back to the base if no anchor fits. */
static void tell_board_of_fallback(struct gw_rollout *r)
{
	const struct gw_folders *folders = gw_upkeep_folders(r->upkeep);
	uint8_t run[GW_RUN_BYTES] = {0};
	struct gw_event ev = {.kind = GW_EV_FALLBACK, .run = r->fallback.run, .version = GW_VERSION_NONE};

	if (gw_folders_current_is_base(folders) && !gw_space_fits_anchor(r->space))
		(void)gw_folders_current(folders, run, &ev.version);
	if (ev.version == r->fallback.version && !memcmp(run, r->fallback.run, sizeof run))
		return;
	memcpy(r->fallback.run, run, sizeof run);
	r->fallback.version = ev.version;
	gw_env_post(r->env, &ev);
}

void gw_rollout_tend_disk(struct gw_rollout *r)
{
	uint8_t run[GW_RUN_BYTES];
	uint64_t version = 0;
	int uses_base;

	if (!r->upkeep)
		return;
	uses_base = prefers_base(r, run, &version);
	if (!gw_local_is_open(r->local))
		gw_upkeep_use_base(r->upkeep, uses_base ? gw_local_path(r->local) : NULL, run, version);
	gw_space_look(r->space, uses_base || gw_folders_current_is_base(gw_upkeep_folders(r->upkeep)));
	tell_board_of_fallback(r);
}

int gw_rollout_holds_back(struct gw_rollout *r, const struct gw_digest *object)
{
	return r && gw_space_holds_back(r->space, object);
}

/* A message with a text that is not UTF-8 would be refused as a whole. */
static struct gw_text text_up_to(const char *s, size_t max)
{
	const size_t n = strlen(s);

	return gw_text_of(n <= max && gw_utf8_ok(s, n) ? s : "");
}

void gw_rollout_describe_disk(const struct gw_rollout *r, struct gw_m_ctl_policy_states *out)
{
	const struct gw_space_figures disk = gw_space_figures(r->space);
	const char *path = gw_local_path(r->local);

	if (!r->upkeep)
		return;
	out->base_state = gw_text_of(gw_local_is_open(r->local) ? "checking" : path[0] ? "used" : "none");
	out->base = text_up_to(path, 1024);
	out->base_rejection = text_up_to(gw_local_rejection(r->local), 511);
	out->model_bytes = disk.model;
	out->disk_needed_bytes = disk.needed;
	out->disk_allowance_bytes = disk.allowance;
	out->disk_refusal = gw_text_of(gw_space_refusal(r->space));
}
