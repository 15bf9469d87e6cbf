#include "daemon/net/rejoin.h"

#include <netdb.h>
#include <sodium.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/log.h"
#include "daemon/common/env.h"
#include "daemon/net/links.h"
#include "daemon/net/verify.h"
#include "daemon/state/bootstraps.h"
#include "daemon/state/identity.h"
#include "io/http/connect.h"
#include "io/os/sockets/stream.h"
#include "io/zmq/join.h"
#include "trust/role.h"

enum { KEYS_A_TRY = 8, ADDRESSES_MAX = 8, NUMERIC_HOST_MAX = 64, TIMEOUT_MS = 3000, REPLY_ARENA = 1 << 20 };

#define LOOK_EVERY (2 * GW_MESH_SECOND) /* after an ordinary restart the links are up by then */
#define LOOK_SOON (GW_MESH_SECOND / 2)	/* while there are addresses to ask */

struct target {
	struct gw_bootstrap at; /* with the key that answered last */
	uint8_t given_key[GW_NET_KEY];
	uint64_t next_ns;
	unsigned attempts;
	unsigned found; /* by the last of these attempts */
	gw_host next_guess;
};

/* One try at one address. The worker owns it while `target` is set. */
struct request {
	struct gw_job job;
	struct target *target;
	uint8_t keys[KEYS_A_TRY][GW_NET_KEY];
	size_t key_count;
	struct gw_bootstrap at;
	uint8_t record[GW_MEMBER_MAX];
	struct gw_m_join_request message;
	struct gw_arena arena;
	uint8_t *frame;
	struct gw_m_join_reply reply;
	struct gw_diag why;
};

struct gw_rejoin {
	struct request request; /* first, so that a job leads back here */
	const struct gw_env *env;
	struct gw_identity *identity;
	struct gw_links *links;
	struct gw_workers *worker; /* its own, since a request waits for the network; made when first needed */
	atomic_int stopping;
	struct gw_timer timer;
	size_t count;
	struct target targets[GW_BOOTSTRAPS_MAX];
};

static int ask_at(struct gw_rejoin *r, const struct gw_stream_address *address, const struct gw_net_config *own)
{
	struct request *q = &r->request;
	char host[NUMERIC_HOST_MAX], port[sizeof "65535"];
	struct gw_bootstrap at;
	int err = GW_ECLOSED;

	if (!address)
		at = q->at;
	else if (getnameinfo((const struct sockaddr *)&address->at, address->n, host, sizeof host, port, sizeof port,
			     NI_NUMERICHOST | NI_NUMERICSERV))
		return GW_EUNREACH;
	else
		(void)snprintf(at.address, sizeof at.address, strchr(host, ':') ? "[%s]:%s" : "%s:%s", host, port);
	for (size_t i = 0; i < q->key_count && err == GW_ECLOSED; i++) {
		memcpy(at.curve, q->keys[i], GW_NET_KEY);
		memcpy(q->at.curve, q->keys[i], GW_NET_KEY);
		err = gw_join_try(&at, r->env->cfg->network_source, own, &q->message, TIMEOUT_MS, &r->stopping,
				  &q->arena, &q->frame, &q->reply, &q->why);
	}
	return err;
}

/* A name may stand for several hosts, of which libzmq would only try the first. This host may be one of them, so they
 * are tried from a random one on. */
static int ask(struct gw_job *job, unsigned worker)
{
	struct gw_rejoin *r = (struct gw_rejoin *)(void *)job;
	struct gw_stream_address found[ADDRESSES_MAX];
	struct gw_net_config own = {0};
	const int by_name = gw_connect_may_use_proxy(r->request.at.address); /* The proxy resolves it. */
	size_t count = 1, first;
	int err =
		by_name ? 0
			: gw_stream_addresses_of(found, ADDRESSES_MAX, &count, r->request.at.address, &r->request.why);

	(void)worker;
	if (err)
		return err;
	memcpy(own.curve_pk, r->identity->key->curve_pk, sizeof own.curve_pk);
	memcpy(own.curve_sk, r->identity->key->curve_sk, sizeof own.curve_sk);
	first = randombytes_uniform((uint32_t)count);
	err = GW_EUNREACH;
	for (size_t i = 0; i < count && err && !atomic_load(&r->stopping); i++)
		err = ask_at(r, by_name ? NULL : &found[(first + i) % count], &own);
	gw_wipe(&own, sizeof own);
	return err;
}

static void learn_members(struct gw_rejoin *r)
{
	const struct request *q = &r->request;

	for (size_t i = 0; i < q->reply.members.n; i++) {
		struct gw_member m;

		if (!gw_links_learn(r->links, q->reply.members.v[i].signed_bytes, &m) && !q->target->found &&
		    !memcmp(m.curve, q->at.curve, GW_NET_KEY) &&
		    memcmp(m.curve, r->identity->member.curve, GW_NET_KEY) != 0)
			GW_LOG(rejoined, "address", q->at.address, "host", m.name, NULL);
	}
}

static void answered(struct gw_job *job, int err)
{
	struct gw_rejoin *r = (struct gw_rejoin *)(void *)job;
	struct request *q = &r->request;
	struct target *t = q->target;
	const uint64_t pause = gw_mesh_rejoin_pause(gw_node_mesh(r->env->node), t->attempts++);

	t->next_ns = gw_loop_now_ns(r->env->loop) + pause - pause / 4096 * randombytes_uniform(1024);
	if (!err || err == GW_EAGAIN) { /* a busy socket refuses only after the key has proved right */
		if (memcmp(t->at.curve, q->at.curve, GW_NET_KEY) != 0)
			t->found = 0;
		t->at = q->at;
	}
	if (!err) {
		learn_members(r);
	} else if (err != GW_EINTR && !(t->attempts & (t->attempts - 1))) { /* ever more seldom */
		GW_LOG(rejoin_failed, "address", q->at.address, "error",
		       err == GW_ECLOSED ? "the host there has none of the keys that were tried"
		       : q->why.text[0]	 ? q->why.text
					 : gw_err_text(err),
		       NULL);
	}
	t->found = !err;
	free(q->frame);
	q->frame = NULL;
	gw_arena_reset(&q->arena);
	q->target = NULL;
}

static void add_key(struct request *q, const uint8_t *key)
{
	for (size_t i = 0; i < q->key_count; i++)
		if (!memcmp(q->keys[i], key, GW_NET_KEY))
			return;
	if (!sodium_is_zero(key, GW_NET_KEY))
		memcpy(q->keys[q->key_count++], key, GW_NET_KEY);
}

/* The address may lead to another member by now, and a handshake needs its key. So the last key that worked is tried
 * first. The given key follows, since its host may be back and yet unknown, and then those of the members that may have
 * a join socket, in turn. */
static void choose_keys(const struct gw_roster *roster, struct target *t, struct request *q)
{
	q->key_count = 0;
	add_key(q, t->at.curve);
	add_key(q, t->given_key);
	for (gw_host left = roster->n; left && q->key_count < KEYS_A_TRY; left--) {
		const struct gw_roster_entry *e = gw_roster_at(roster, t->next_guess++ % roster->n);

		if (e && !e->out && gw_role_may(e->record->roles, GW_RIGHT_ANSWER))
			add_key(q, e->record->curve);
	}
}

static void begin_request(struct gw_rejoin *r, struct target *t)
{
	const struct gw_root *root = gw_notices_root(r->identity->notices);
	struct request *q = &r->request;

	if (!r->worker && gw_workers_new(&r->worker, r->env->loop, 1, 1, NULL))
		return;
	choose_keys(gw_mesh_roster(gw_node_mesh(r->env->node)), t, q);
	q->at = t->at;
	q->why.text[0] = '\0';
	memcpy(q->record, r->identity->member_bytes, r->identity->member_n);
	q->message.member = (struct gw_bytes){q->record, r->identity->member_n};
	memcpy(q->message.root, root->id.b, sizeof q->message.root);
	q->message.root_version = root->version;
	q->job = (struct gw_job){.work = ask, .done = answered};
	if (!gw_workers_submit(r->worker, &q->job))
		q->target = t;
}

/* Otherwise the other hosts would dial the clone's address for good. */
static void reclaim_address(struct gw_rejoin *r)
{
	const uint64_t rival_ns = gw_mesh_rival_stamp(gw_node_mesh(r->env->node));
	struct gw_event ev = {.kind = GW_EV_MEMBER_RECORD, .host = GW_HOST_NONE};
	struct gw_identity *id = r->identity;

	if (rival_ns <= id->member.stamp_ns || rival_ns == UINT64_MAX ||
	    gw_identity_refresh(id, r->env->fs, r->env->cfg, rival_ns, NULL) ||
	    gw_verify_record(&id->member, (struct gw_bytes){id->member_bytes, id->member_n}, &ev.record))
		return;
	GW_LOG(address_reclaimed, NULL);
	ev.raw = ev.record->raw;
	gw_env_post(r->env, &ev);
	gw_member_record_unref(ev.record);
}

static void look(void *ctx)
{
	struct gw_rejoin *r = ctx;
	const uint64_t now = gw_loop_now_ns(r->env->loop);
	struct target *due = NULL;

	reclaim_address(r);
	for (struct target *t = r->targets; t < r->targets + r->count; t++) {
		if (!gw_mesh_should_rejoin(gw_node_mesh(r->env->node), t->at.curve))
			t->attempts = t->found = 0;
		else if (t->next_ns <= now && (!due || t->next_ns < due->next_ns))
			due = t;
	}
	if (due && !r->request.target)
		begin_request(r, due);
	(void)gw_timer_set(r->env->loop, &r->timer, now + (due ? LOOK_SOON : LOOK_EVERY));
}

int gw_rejoin_new(struct gw_rejoin **out, const struct gw_env *env, struct gw_identity *identity,
		  struct gw_links *links)
{
	struct gw_rejoin *r = calloc(1, sizeof *r);
	struct gw_bootstraps known;

	if (!r)
		return GW_ENOMEM;
	r->env = env;
	r->identity = identity;
	r->links = links;
	r->timer = (struct gw_timer){.fire = look, .ctx = r};
	gw_arena_init(&r->request.arena, REPLY_ARENA);
	gw_bootstraps_load(&known, env->fs, env->cfg);
	for (r->count = 0; r->count < known.count; r->count++) {
		r->targets[r->count].at = known.v[r->count];
		memcpy(r->targets[r->count].given_key, known.v[r->count].curve, GW_NET_KEY);
	}
	*out = r;
	return gw_timer_set(env->loop, &r->timer, gw_loop_now_ns(env->loop) + LOOK_EVERY);
}

void gw_rejoin_free(struct gw_rejoin *r)
{
	if (!r)
		return;
	atomic_store(&r->stopping, 1);
	gw_timer_stop(r->env->loop, &r->timer);
	if (r->worker)
		gw_workers_free(r->worker);
	free(r);
}
