#include "daemon/control/archive_requests.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/num.h"
#include "daemon/common/bounded.h"
#include "daemon/common/disk_usage.h"
#include "daemon/publish/publish_inside.h"
#include "daemon/publish/publishers.h"
#include "daemon/state/inventory.h"
#include "daemon/state/kept.h"
#include "io/os/process/bar.h"
#include "report/ledger.h"
#include "report/record.h"

enum { VERSIONS_A_MESSAGE = 256 };

static int is_same_version(const struct gw_manifest *a, const struct gw_manifest *b)
{
	if (a->kind == GW_KIND_ADAPTER || b->kind == GW_KIND_ADAPTER)
		return gw_digest_equal(&a->id, &b->id);
	return a->to == b->to && !memcmp(a->run, b->run, sizeof a->run) && !strcmp(a->policy, b->policy);
}

/* The object under which the manifest's version is kept, or NULL. Several objects may end in one version. */
static const struct gw_digest *find_kept(const struct gw_env *env, const struct gw_manifest *m)
{
	const struct gw_digest *id;

	for (size_t at = 0; (id = gw_kept_next_version(env->kept, &at));) {
		const struct gw_manifest *kept = gw_board_manifest(gw_node_board(env->node), id, NULL);

		if (kept && is_same_version(kept, m))
			return id;
	}
	return NULL;
}

/* --- listing --- */

struct listing {
	const struct gw_env *env;
	const char *policy, *first_policy; /* They differ for a further precision. */
	struct gw_r_stored_version *rows;
	size_t count;
};

static struct gw_r_stored_version row_of(const struct listing *l, const struct gw_manifest *m)
{
	struct gw_r_stored_version row = {
		.version = m->to, .adapter = gw_text_of(""), .is_kept = find_kept(l->env, m) != NULL};

	row.run_name = gw_text_of(gw_runs_name_of(&gw_node_ledger(l->env->node)->runs, l->first_policy, m));
	memcpy(row.manifest, m->id.b, sizeof row.manifest);
	memcpy(row.run, m->run, sizeof row.run);
	return row;
}

/* A host that does not publish the policy knows only the run of its head. */
static int list_versions(struct listing *l, const struct gw_publisher *publisher)
{
	const struct gw_board *board = gw_node_board(l->env->node);
	const struct gw_head *head = gw_board_head(board, l->policy);
	struct gw_archive archive;
	const int err = gw_archive_make(&archive, board, l->policy, GW_ARCHIVE_READ);

	if (publisher)
		gw_ancestry_mark_lineage(publisher, &archive);
	else if (head)
		gw_archive_mark_lineage(&archive, head->run, NULL, 0);
	for (const struct gw_archive_version *v = archive.versions; !err && v < archive.versions + archive.count; v++) {
		struct gw_r_stored_version *row = &l->rows[l->count++];

		*row = row_of(l, v->manifest);
		row->source = v->source ? (uint32_t)(v->source - archive.versions) + 1 : 0;
		row->is_in_lineage = v->is_in_lineage != 0;
	}
	gw_archive_free(&archive);
	return err;
}

/* A version was abandoned if the same or a lower number was published after it. */
static int is_abandoned(const struct gw_adapter_log *log, const struct gw_logged_adapter *entry)
{
	for (const struct gw_logged_adapter *later = entry + 1; later < log->entries + log->count; later++)
		if (later->version <= entry->version && !strcmp(later->name, entry->name))
			return 1;
	return 0;
}

static int compare_adapters(const void *a, const void *b)
{
	const struct gw_r_stored_version *x = a, *y = b;
	const int run = memcmp(x->run, y->run, sizeof x->run), name = gw_text_order(x->adapter, y->adapter);

	if (run || name)
		return run ? run : name;
	return (x->version > y->version) - (x->version < y->version);
}

/* A host that does not publish the policy has no log, and knows only the adapters that the head lists. */
static void list_adapters(struct listing *l, const struct gw_adapter_log *log)
{
	const struct gw_board *board = gw_node_board(l->env->node);
	const struct gw_head *head = gw_board_head(board, l->policy);
	const size_t first = l->count;
	struct gw_board_stored o;

	for (size_t at = 0; gw_board_stored(board, &at, &o);) {
		const struct gw_manifest *m = o.manifest;
		const struct gw_logged_adapter *logged;
		struct gw_r_stored_version row;

		if (m->kind != GW_KIND_ADAPTER || !o.is_readable || strcmp(m->policy, l->policy) != 0)
			continue;
		row = row_of(l, m);
		logged = log ? gw_adapter_log_find(log, &m->id) : NULL;
		if (logged) {
			row.adapter = gw_text_of(logged->name);
			row.version = logged->version;
			row.is_in_lineage =
				head && !memcmp(head->run, m->run, sizeof m->run) && !is_abandoned(log, logged);
		}
		for (uint32_t i = 0; !logged && head && i < head->adapters.count; i++) {
			if (!gw_digest_equal(&head->adapters.v[i].manifest, &m->id))
				continue;
			row.adapter = gw_text_of(head->adapters.v[i].name);
			row.version = head->adapters.v[i].version;
			row.is_in_lineage = 1;
		}
		if (row.adapter.n)
			l->rows[l->count++] = row;
	}
	qsort(l->rows + first, l->count - first, sizeof *l->rows, compare_adapters);
}

static uint32_t count_lost(const struct gw_env *env)
{
	size_t lost = gw_kept_count(env->kept);
	struct gw_board_stored o;

	for (size_t at = 0; gw_board_stored(gw_node_board(env->node), &at, &o);)
		lost -= o.is_readable && gw_kept_has(env->kept, &o.manifest->id);
	return (uint32_t)lost;
}

static int choose_policy(const struct gw_requests_targets *to, const struct gw_m_ctl_archive *request,
			 char policy[GW_CONFIG_TEXT_MAX], struct gw_diag *why)
{
	const struct gw_publisher *only = gw_publishers_find(to->publishers, "");
	struct gw_precision precisions[GW_PRECISIONS_MAX];
	unsigned count;

	if (request->policy.n)
		(void)snprintf(policy, GW_CONFIG_TEXT_MAX, "%.*s", (int)request->policy.n, request->policy.p);
	else if (only || !to->publishers->count)
		(void)snprintf(policy, GW_CONFIG_TEXT_MAX, "%s", only ? only->policy : to->env->cfg->serve_policy);
	if (!policy[0])
		return gw_diag_set(why, GW_EINVAL, "this host has no policy or more than one; name one with --policy");
	if (!request->precision.n)
		return 0;
	count = gw_config_precisions(precisions, to->env->cfg, policy);
	for (unsigned i = 0; i < count; i++) {
		if (gw_text_order(gw_text_of(precisions[i].name), request->precision))
			continue;
		memcpy(policy, precisions[i].policy, GW_CONFIG_TEXT_MAX);
		return 0;
	}
	return gw_diag_set(why, GW_EINVAL,
			   "this host does not publish policy %s in the precision %.*s; see publish.precisions", policy,
			   (int)request->precision.n, request->precision.p);
}

int gw_archive_is_known(const struct gw_requests_targets *to)
{
	return !gw_board_is_starting(gw_node_board(to->env->node)) && gw_inventory_is_complete(to->inventory);
}

static void send_listing(const struct listing *l, struct gw_control *control, uint64_t who, int publishes)
{
	const char *state = l->env->cfg->host_state;
	struct gw_msg m = {.type = GW_MSG_ctl_archived,
			   .u.ctl_archived = {.policy = gw_text_of(l->policy),
					      .state = {(const uint8_t *)state, strlen(state)},
					      .publishes = publishes != 0,
					      .kept_bytes = gw_kept_bytes(l->env->kept),
					      .lost_objects = count_lost(l->env)}};
	size_t sent = 0;

	do {
		m.u.ctl_archived.versions.v = l->rows + sent;
		m.u.ctl_archived.versions.n = gw_min_u64(l->count - sent, VERSIONS_A_MESSAGE);
		sent += m.u.ctl_archived.versions.n;
		m.u.ctl_archived.more = sent < l->count;
		gw_control_send(control, who, &m);
	} while (sent < l->count);
}

int gw_archive_requests_list(const struct gw_requests_targets *to, struct gw_control *control, uint64_t who,
			     const struct gw_m_ctl_archive *request)
{
	char policy[GW_CONFIG_TEXT_MAX] = "";
	struct listing l = {.env = to->env, .policy = policy};
	const struct gw_publisher *publisher;
	struct gw_diag why = {""};
	int err = choose_policy(to, request, policy, &why);

	if (!err && !gw_archive_is_known(to))
		err = gw_diag_set(&why, GW_EAGAIN, "the daemon is still reading its store; try again");
	if (err) {
		gw_control_reply(control, who, err, why.text);
		return 0;
	}
	publisher = gw_publishers_find(to->publishers, policy);
	l.first_policy = publisher && publisher->first ? publisher->first->policy : policy;
	l.rows = calloc(GW_BOARD_MANIFESTS_MAX, sizeof *l.rows);
	err = l.rows ? list_versions(&l, publisher) : GW_ENOMEM;
	if (!err) {
		list_adapters(&l, publisher ? &publisher->adapter_log : NULL);
		send_listing(&l, control, who, publisher != NULL);
	}
	free(l.rows);
	return err;
}

/* --- keeping --- */

struct measurement {
	const char *path;
	uint64_t free_bytes;
};

static int measure(void *arg, struct gw_diag *)
{
	struct measurement *m = arg;

	m->free_bytes = gw_measure_file_system(m->path).free_bytes;
	return 0;
}

/* Keeping takes no space at first, so without this check the disk would fill up much later, under the trainer. */
static int check_room(const struct gw_env *env, const struct gw_archive_version *v, struct gw_diag *why)
{
	struct measurement disk = {env->cfg->host_state, 0};
	const struct gw_manifest *first = v->manifest;
	char added_text[GW_BAR_TEXT], free_text[GW_BAR_TEXT];
	uint64_t added_bytes = 0, unkept_bytes = 0;
	struct gw_board_stored o;

	for (; v; v = v->source) {
		first = v->manifest;
		added_bytes += gw_kept_has(env->kept, &first->id) ? 0 : first->object_bytes;
	}
	if (gw_bounded_call(measure, &disk, sizeof disk, NULL))
		return gw_diag_set(why, GW_EAGAIN, "%s does not answer; check its disk", env->cfg->host_state);
	for (size_t at = 0; gw_board_stored(gw_node_board(env->node), &at, &o);)
		if (!gw_kept_has(env->kept, &o.manifest->id) && !strcmp(o.manifest->policy, first->policy) &&
		    (o.manifest->kind == GW_KIND_ADAPTER) == (first->kind == GW_KIND_ADAPTER))
			unkept_bytes += o.manifest->object_bytes;
	if (!added_bytes || gw_planner_may_preserve(disk.free_bytes + unkept_bytes - added_bytes, first->object_bytes))
		return 0;
	return gw_diag_set(why, GW_ENOSPACE,
			   "keeping this version takes %s more, and %s has only %s free, so training could run out of "
			   "space; free some, release a kept version, or export this one to another disk",
			   gw_bytes_text(added_text, added_bytes), env->cfg->host_state,
			   gw_bytes_text(free_text, disk.free_bytes));
}

static int keep(const struct gw_requests_targets *to, const struct gw_manifest *m, struct gw_diag *why)
{
	const struct gw_archive_version adapter = {.manifest = m, .length = 1}, *v = &adapter;
	struct gw_archive archive = {0};
	int err = 0;

	/* An island's disk belongs to its engines, and nobody would be there to see them stall. */
	if (!gw_publishers_find(to->publishers, m->policy))
		return gw_diag_set(
			why, GW_EINVAL,
			"only the host that publishes policy %s keeps its versions; run the command there, or "
			"save the version with `godwit export`",
			m->policy);
	if (m->kind != GW_KIND_ADAPTER) {
		err = gw_archive_make(&archive, gw_node_board(to->env->node), m->policy, GW_ARCHIVE_KEEP);
		v = gw_archive_find(&archive, m->run, m->to);
	}
	if (!err && !v)
		err = GW_ENOENT;
	if (!err)
		err = check_room(to->env, v, why);
	if (!err)
		err = gw_kept_add(to->env->kept, v, why);
	gw_archive_free(&archive);
	return err;
}

static const struct gw_manifest *find_stored(const struct gw_env *env, const struct gw_digest *id)
{
	struct gw_board_stored o;

	for (size_t at = 0; gw_board_stored(gw_node_board(env->node), &at, &o);)
		if (o.is_readable && gw_digest_equal(&o.manifest->id, id))
			return o.manifest;
	return NULL;
}

void gw_archive_requests_keep(const struct gw_requests_targets *to, struct gw_control *control, uint64_t who,
			      const struct gw_m_ctl_keep *request)
{
	const struct gw_digest *kept;
	const struct gw_manifest *m;
	struct gw_diag why = {""};
	struct gw_digest id;
	int err = 0;

	memcpy(id.b, request->manifest, sizeof id.b);
	m = find_stored(to->env, &id);
	kept = m ? find_kept(to->env, m) : NULL;
	if (request->release && gw_digest_is_zero(&id))
		gw_kept_release(to->env->kept, NULL);
	else if (!m)
		err = GW_ENOENT;
	else if (request->release && kept)
		gw_kept_release(to->env->kept, (struct gw_digest[]){*kept});
	else if (!request->release && !kept)
		err = keep(to, m, &why);
	if (err)
		(void)gw_diag_set(&why, err, "%s",
				  err == GW_ENOENT ? "the version has just been deleted" : gw_err_text(err));
	gw_control_reply(control, who, err, why.text);
}
