#include "daemon/control/requests.h"

#include <stdlib.h>
#include <string.h>

#include "base/slist.h"
#include "board/board.h"
#include "config/s3.h"
#include "daemon/control/archive_requests.h"
#include "daemon/net/notices.h"
#include "daemon/pool/island_pool.h"
#include "daemon/publish/publishers.h"
#include "daemon/state/identity.h"
#include "daemon/state/members.h"
#include "daemon/rollout/island.h"
#include "daemon/net/links.h"
#include "daemon/control/seed_requests.h"
#include "daemon/rollout/service.h"
#include "daemon/net/surveys.h"
#include "report/record.h"
#include "swarm/swarm.h"
#include "io/os/clock.h"

enum { OBJECTS_A_MESSAGE = 128, POLICIES_MAX = 64, MEMBERS_A_MESSAGE = 64, WORDS_MAX = 96 };
#define LEFT_LISTED_NS (120 * GW_MESH_SECOND)
#define ROLLBACK_RETRY_NS (GW_MESH_SECOND / 50)

struct gw_requests {
	struct gw_requests_targets to;
	struct gw_control *control;
	struct ask *asks; /* under way */
};

/* A request that is answered later. */
struct ask {
	struct ask *next;
	struct gw_requests *r;
	uint64_t who;
	char policy[GW_POLICY_NAME_MAX + 1];
	int starts_job;
	uint64_t rollback_version;
	struct gw_timer rollback_timer;
};

static struct ask *ask_new(struct gw_requests *r, uint64_t who, struct gw_text policy)
{
	struct ask *a = calloc(1, sizeof *a);

	if (!a)
		return NULL;
	a->r = r;
	a->who = who;
	(void)snprintf(a->policy, sizeof a->policy, "%.*s", (int)policy.n, policy.p);
	a->next = r->asks;
	r->asks = a;
	return a;
}

static void ask_end(struct ask *a)
{
	gw_timer_stop(a->r->to.env->loop, &a->rollback_timer);
	GW_SLIST_REMOVE(a->r->asks, a);
	free(a);
}

static int wants(const char *policy, struct gw_text asked)
{
	return !asked.n || (strlen(policy) == asked.n && !memcmp(policy, asked.p, asked.n));
}

/* --- publishing --- */

static void published(void *ctx, const struct gw_publish_result *res)
{
	struct ask *a = ctx;
	struct gw_msg m = {.type = GW_MSG_ctl_published};

	gw_publish_result_pack(&m.u.ctl_published, a->policy, res);
	if (!res->err && a->starts_job)
		gw_job_events_put(&a->r->to.env->job_events, a->policy, GW_JOB_REWOUND, 0);
	if (res->err)
		gw_control_reply(a->r->control, a->who, res->err, res->why.text[0] ? res->why.text : gw_err_text(res->err));
	else
		gw_control_send(a->r->control, a->who, &m);
	ask_end(a);
}

/* A daemon that has just started would not find the version, or would find another run's of that number. */
static void roll_back(void *ctx)
{
	struct ask *a = ctx;
	const struct gw_requests_targets *to = &a->r->to;
	const struct gw_publish_request request = {
		.path = "", .has_version = 1, .version = a->rollback_version, .is_rollback = 1};
	int err;

	if (gw_archive_is_known(to) && !to->env->stopping)
		err = gw_publisher_publish(gw_publishers_find(to->publishers, a->policy), &request, published, a);
	else
		err = gw_timer_set(to->env->loop, &a->rollback_timer, gw_loop_now_ns(to->env->loop) + ROLLBACK_RETRY_NS);
	if (err)
		published(a, &(struct gw_publish_result){.err = err});
}

static void publish(struct gw_requests *r, uint64_t who, const struct gw_m_ctl_publish *m)
{
	char policy[GW_POLICY_NAME_MAX + 1], path[1025], mirror[1025], run_name[65], keep[1025], step[256], adapter[256];
	char job[256];
	struct gw_publish_request req = {.path = path, .has_version = m->has_version, .version = m->version,
					 .anchor = m->anchor, .mirror = mirror, .run_name = run_name, .keep = keep,
					 .rewind = m->rewind, .step = step, .adapter = adapter, .job = job,
					 .has_bases = m->has_bases, .base_from = m->base_from, .base_to = m->base_to};
	struct gw_publisher *p;
	struct ask *a;
	int err;

	(void)snprintf(policy, sizeof policy, "%.*s", (int)m->policy.n, m->policy.p);
	(void)snprintf(path, sizeof path, "%.*s", (int)m->path.n, m->path.p);
	(void)snprintf(mirror, sizeof mirror, "%.*s", (int)m->mirror.n, m->mirror.p);
	(void)snprintf(run_name, sizeof run_name, "%.*s", (int)m->run_name.n, m->run_name.p);
	(void)snprintf(keep, sizeof keep, "%.*s", (int)m->keep.n, m->keep.p);
	(void)snprintf(step, sizeof step, "%.*s", (int)m->step.n, m->step.n ? m->step.p : "");
	(void)snprintf(adapter, sizeof adapter, "%.*s", (int)m->adapter.n, m->adapter.n ? m->adapter.p : "");
	(void)snprintf(job, sizeof job, "%.*s", (int)m->job.n, m->job.n ? m->job.p : "");
	req.folder = m->is_export ? GW_FOLDER_EXPORT : m->as_is ? GW_FOLDER_AS_IS : GW_FOLDER_CHECKED;
	/* this process has another working directory than who asks */
	if ((path[0] != '/' && !m->is_rollback) || (mirror[0] && mirror[0] != '/' && !gw_s3_is_url(mirror))) {
		gw_control_reply(r->control, who, GW_EINVAL, "the paths of the checkpoint and the mirror must be absolute");
		return;
	}
	p = gw_publishers_find(r->to.publishers, policy);
	if (!p) {
		gw_control_reply(r->control, who, GW_EINVAL, gw_publishers_why_none(r->to.publishers, policy));
		return;
	}
	a = ask_new(r, who, gw_text_of(gw_publisher_policy(p)));
	if (a && m->is_rollback) {
		a->rollback_version = m->version;
		a->rollback_timer = (struct gw_timer){.fire = roll_back, .ctx = a};
		roll_back(a);
		return;
	}
	if (a) /* A watcher may offer to rewind with any step, and an adapter's job replaces no other. */
		a->starts_job = m->rewind && !step[0] && !adapter[0];
	err = !a ? GW_ENOMEM : gw_publisher_publish(p, &req, published, a);
	if (!err)
		return;
	if (a)
		ask_end(a);
	gw_control_reply(r->control, who, err, gw_err_text(err));
}

/* --- the whole mesh --- */

/* A host that knows nothing of the policy has a record without one, which belongs to every answer. */
static void send_hosts(struct gw_requests *r, uint64_t who, struct gw_text policy, const struct gw_r_host_status *v,
		       size_t n)
{
	struct gw_r_host_status batch[GW_RECORD_BATCH];
	struct gw_msg m = {.type = GW_MSG_ctl_hosts, .u.ctl_hosts = {.hosts.v = batch, .more = 1}};

	for (size_t i = 0, bytes = 0; i < n; i++) {
		if (policy.n && v[i].policy.n && gw_text_order(v[i].policy, policy))
			continue;
		if (m.u.ctl_hosts.hosts.n == GW_RECORD_BATCH || bytes >= GW_RECORD_BATCH_BYTES) {
			gw_control_send(r->control, who, &m);
			m.u.ctl_hosts.hosts.n = bytes = 0;
		}
		batch[m.u.ctl_hosts.hosts.n++] = v[i];
		bytes += gw_record_extra(&v[i]);
	}
	m.u.ctl_hosts.more = 0;
	gw_control_send(r->control, who, &m);
}

static void add_publication(const struct gw_requests *r, struct gw_r_host_status *h)
{
	char policy[GW_POLICY_NAME_MAX + 1];
	const struct gw_publisher *p;

	(void)snprintf(policy, sizeof policy, "%.*s", (int)h->policy.n, h->policy.n ? h->policy.p : "");
	if (policy[0] && (p = gw_publishers_find(r->to.publishers, policy)))
		gw_publisher_progress(p, h);
}

static void host(struct gw_requests *r, uint64_t who, const struct gw_m_ctl_host *m)
{
	struct gw_r_host_status own[GW_NODE_POLICIES_MAX];
	struct gw_arena texts;
	size_t n;

	gw_arena_init(&texts, GW_RECORD_BATCH_BYTES);
	gw_rollout_report(r->to.rollout);
	n = gw_node_status(r->to.env->node, gw_clock_wall_ns(), &texts, own);
	for (size_t i = 0; i < n; i++)
		add_publication(r, &own[i]);
	send_hosts(r, who, m->policy, own, n);
	gw_arena_reset(&texts);
}

static void mesh_answer(void *ctx, const struct gw_m_status_reply *reply)
{
	struct ask *a = ctx;

	if (reply)
		send_hosts(a->r, a->who, gw_text_of(a->policy), reply->hosts.v, reply->hosts.n);
	else
		gw_control_reply(a->r->control, a->who, GW_ENOMEM, gw_err_text(GW_ENOMEM));
	ask_end(a);
}

static void mesh(struct gw_requests *r, uint64_t who, const struct gw_m_ctl_mesh *m)
{
	struct ask *a = ask_new(r, who, m->policy);
	int err = a ? gw_surveys_ask(r->to.surveys, m, mesh_answer, a) : GW_ENOMEM;

	if (!err)
		return;
	if (a)
		ask_end(a);
	gw_control_reply(r->control, who, err, err == GW_EAGAIN ? "too many health queries are in progress; try again" : gw_err_text(err));
}

/* --- policies and objects, as this host has them --- */

/* words: room for what is wrong with it */
static void fill_policy(struct gw_requests *r, const struct gw_board_policy *b, const char *island, char words[WORDS_MAX],
			struct gw_r_policy_state *s)
{
	gw_surveys_policy_state(b, s);
	s->model_bytes = gw_board_model_bytes(gw_node_board(r->to.env->node), b->policy);
	s->publishes = gw_publishers_find(r->to.publishers, b->policy) != NULL;
	s->island = gw_text_of(strcmp(b->policy, r->to.env->cfg->serve_policy) ? "" : island);
	if (gw_node_policy_words(b, words, WORDS_MAX))
		s->island = gw_text_of(words);
}

static void policies(struct gw_requests *r, uint64_t who, const struct gw_m_ctl_policies *m)
{
	const struct gw_board *board = gw_node_board(r->to.env->node);
	struct gw_msg out = {.type = GW_MSG_ctl_policy_states};
	struct gw_r_policy_state list[POLICIES_MAX];
	char words[POLICIES_MAX][WORDS_MAX];
	size_t n = gw_board_policy_count(board);
	char island[256], reason[GW_WAIT_SENTENCE_BYTES] = "";
	struct gw_wr names;

	gw_wr_init(&names, GW_ISLAND_POOL_NAMES_BYTES);
	if (r->to.island_pool) {
		gw_island_pool_note_command(r->to.island_pool, who, m, reason);
		gw_island_pool_raise_floor(r->to.island_pool, m->floor_run, m->floor);
		gw_island_pool_confirm_adapter(r->to.island_pool, m->floor_run, m->floor_adapter, m->adapter_floor);
		gw_island_pool_out_of_service(r->to.island_pool, &names);
	}
	out.u.ctl_policy_states.wait_reason = gw_text_of(reason);
	out.u.ctl_policy_states.out_of_service = (struct gw_bytes){names.p, names.n};
	gw_rollout_describe_wait(r->to.rollout, island, sizeof island);
	gw_rollout_describe_disk(r->to.rollout, &out.u.ctl_policy_states);
	out.u.ctl_policy_states.policies.v = list;
	for (size_t i = 0; i < n && out.u.ctl_policy_states.policies.n < POLICIES_MAX; i++) {
		struct gw_board_policy b;

		gw_board_policy(board, i, gw_clock_wall_ns(), &b);
		if (wants(b.policy, m->policy)) {
			size_t k = out.u.ctl_policy_states.policies.n++;

			fill_policy(r, &b, island, words[k], &list[k]);
		}
	}
	gw_control_send(r->control, who, &out);
	gw_wr_free(&names);
}

static void fill_object(const struct gw_swarm *swarm, const struct gw_manifest *m, struct gw_r_object_state *s)
{
	struct gw_swarm_object o = {0};

	(void)gw_swarm_object(swarm, &m->id, &o); /* not known to the swarm: nothing of it is here */
	memset(s, 0, sizeof *s);
	memcpy(s->manifest, m->id.b, sizeof s->manifest);
	s->policy = gw_text_of(m->policy);
	s->kind = m->kind;
	s->from = m->from;
	s->to = m->to;
	s->bytes = m->object_bytes;
	s->pieces = gw_manifest_pieces(m);
	s->have = o.have;
	s->rx_bytes = o.rx_bytes;
	s->border_rx_bytes = o.border_rx_bytes;
	s->duplicate_bytes = o.duplicate_bytes;
	s->bad_bytes = o.bad_bytes;
	s->tx_bytes = o.tx_bytes;
	s->border_tx_bytes = o.border_tx_bytes;
	s->created_ns = m->created_ns;
	s->whole_ns = o.whole_ns;
	memcpy(s->run, m->run, sizeof s->run);
}

static void objects(struct gw_requests *r, uint64_t who, const struct gw_m_ctl_objects *m)
{
	const struct gw_board *board = gw_node_board(r->to.env->node);
	struct gw_msg out = {.type = GW_MSG_ctl_object_states};
	struct gw_r_object_state list[OBJECTS_A_MESSAGE];
	const struct gw_manifest *manifest;
	size_t at = 0;

	out.u.ctl_object_states.objects.v = list;
	while ((manifest = gw_board_next(board, &at, NULL)) != NULL) {
		if (!wants(manifest->policy, m->policy))
			continue;
		if (out.u.ctl_object_states.objects.n == OBJECTS_A_MESSAGE) {
			out.u.ctl_object_states.more = 1;
			gw_control_send(r->control, who, &out);
			out.u.ctl_object_states.objects.n = 0;
			out.u.ctl_object_states.more = 0;
		}
		fill_object(gw_node_swarm(r->to.env->node), manifest, &list[out.u.ctl_object_states.objects.n++]);
	}
	gw_control_send(r->control, who, &out);
}

/* --- members --- */

static void fill_member(const struct gw_roster_entry *e, const struct gw_standing *st, struct gw_r_member_state *s)
{
	const struct gw_member_record *r = e->record;
	const uint64_t gone_ns = gw_roster_notes(e)->gone_ns;

	memset(s, 0, sizeof *s);
	memcpy(s->identity, r->identity, sizeof s->identity);
	memcpy(s->curve, r->curve, sizeof s->curve);
	memcpy(s->token, st->token, sizeof s->token);
	s->name = gw_text_of(r->name);
	s->region = gw_text_of(r->region);
	s->island = gw_text_of(r->island);
	s->roles = r->roles;
	s->issued_ns = st->issued_ns;
	s->expires_ns = r->expires_ns;
	s->state = e->state;
	s->left_long_ago = e->state == GW_MEMBER_LEFT && (!gone_ns || gw_clock_mono_ns() - gone_ns > LEFT_LISTED_NS);
}

static void members(struct gw_requests *r, uint64_t who, const struct gw_m_ctl_members *m)
{
	const struct gw_roster *roster = gw_mesh_roster(gw_node_mesh(r->to.env->node));
	struct gw_msg out = {.type = GW_MSG_ctl_member_states};
	struct gw_m_ctl_member_states *l = &out.u.ctl_member_states;
	struct gw_r_member_state list[MEMBERS_A_MESSAGE];

	if (m->flush)
		gw_members_flush(r->to.members);
	l->root_version = gw_notices_root(r->to.identity->notices)->version;
	l->members.v = list;
	for (gw_host h = 0; h < roster->n; h++) {
		const struct gw_roster_entry *e = gw_roster_at(roster, h);
		struct gw_standing st;

		/* Who was just put out is in the table for a moment still. */
		if (!e || e->out || !wants(e->record->region, m->region) ||
		    !gw_links_standing(r->to.links, e->record->identity, &st))
			continue;
		if (l->members.n == MEMBERS_A_MESSAGE) {
			l->more = 1;
			gw_control_send(r->control, who, &out);
			l->members.n = 0;
			l->more = 0;
		}
		fill_member(e, &st, &list[l->members.n++]);
	}
	gw_control_send(r->control, who, &out);
}

static void forget(struct gw_requests *r, uint64_t who, const struct gw_m_ctl_forget *m)
{
	const struct gw_roster_entry *e = gw_roster_find(gw_mesh_roster(gw_node_mesh(r->to.env->node)), m->identity);
	const struct gw_sink sink = r->to.env->sink;

	if (!e || gw_roster_is_in(e) || e->host == GW_HOST_SELF) {
		gw_control_reply(r->control, who, GW_ESTATE,
				 "it is not known to be dead; a host that runs leaves with `godwit down`");
		return;
	}
	sink.put(sink.ctx, &(struct gw_event){.kind = GW_EV_LEAVE, .host = e->host});
	gw_control_reply(r->control, who, 0, "");
}

static void tell(struct gw_requests *r, uint64_t who, const struct gw_m_ctl_notice *m)
{
	struct gw_diag why = {""};
	int err = gw_tell(r->to.told, m->signed_bytes, &why);

	gw_control_reply(r->control, who, err, !err || why.text[0] ? why.text : gw_err_text(err));
}

static void drain(struct gw_requests *r, uint64_t who, const struct gw_m_ctl_drain *m)
{
	struct gw_msg out = {.type = GW_MSG_ctl_draining};

	out.u.ctl_draining.on = m->on;
	out.u.ctl_draining.requests = gw_service_drain(r->to.rollout, m->on);
	gw_control_send(r->control, who, &out);
}

static void leave(struct gw_requests *r, uint64_t who, const struct gw_m_ctl_leave *m)
{
	struct gw_msg out = {.type = GW_MSG_ctl_draining, .u.ctl_draining.on = 1};

	if (m->is_final)
		gw_service_retire(r->to.rollout, m->gate);
	out.u.ctl_draining.stop_wait_ns = r->to.env->cfg->host_stop_wait;
	out.u.ctl_draining.requests =
		gw_service_leave(r->to.rollout, who, m->gate, m->is_planned ? GW_RESTARTS : m->hand_over ? GW_HANDS_OVER : GW_LEAVES);
	gw_control_send(r->control, who, &out);
}

static void on_closed(void *requests, uint64_t who)
{
	const struct gw_requests *r = requests;
	char reason[GW_WAIT_SENTENCE_BYTES];

	gw_service_stay(r->to.rollout, who);
	if (r->to.island_pool) /* If it was `godwit wait`, it waits for nothing now. */
		gw_island_pool_note_command(r->to.island_pool, who, &(struct gw_m_ctl_policies){}, reason);
}

/* --- life --- */

int gw_requests_handle(struct gw_requests *r, uint64_t who, const struct gw_msg *m)
{
	switch (m->type) {
	case GW_MSG_ctl_publish:
		publish(r, who, &m->u.ctl_publish);
		return 0;
	case GW_MSG_ctl_mesh:
		mesh(r, who, &m->u.ctl_mesh);
		return 0;
	case GW_MSG_ctl_host:
		host(r, who, &m->u.ctl_host);
		return 0;
	case GW_MSG_ctl_policies:
		policies(r, who, &m->u.ctl_policies);
		return 0;
	case GW_MSG_ctl_objects:
		objects(r, who, &m->u.ctl_objects);
		return 0;
	case GW_MSG_ctl_members:
		members(r, who, &m->u.ctl_members);
		return 0;
	case GW_MSG_ctl_forget:
		forget(r, who, &m->u.ctl_forget);
		return 0;
	case GW_MSG_ctl_notice:
		tell(r, who, &m->u.ctl_notice);
		return 0;
	case GW_MSG_ctl_drain:
		drain(r, who, &m->u.ctl_drain);
		return 0;
	case GW_MSG_ctl_leave:
		leave(r, who, &m->u.ctl_leave);
		return 0;
	case GW_MSG_ctl_archive:
		return gw_archive_requests_list(&r->to, r->control, who, &m->u.ctl_archive);
	case GW_MSG_ctl_keep:
		gw_archive_requests_keep(&r->to, r->control, who, &m->u.ctl_keep);
		return 0;
	default:
		return gw_seed_requests_handle(&(struct gw_seed_requests){r->to.publishers, r->control}, who, m);
	}
}

int gw_requests_new(struct gw_requests **out, const struct gw_requests_targets *targets)
{
	struct gw_requests *r = calloc(1, sizeof *r);

	if (!r)
		return GW_ENOMEM;
	r->to = *targets;
	*out = r;
	return 0;
}

void gw_requests_join(struct gw_requests *r, struct gw_control *control)
{
	r->control = control;
	gw_control_on_close(control, on_closed, r);
}

void gw_requests_free(struct gw_requests *r)
{
	if (!r)
		return;
	while (r->asks) {
		gw_surveys_cancel(r->to.surveys, r->asks);
		ask_end(r->asks);
	}
	free(r);
}
