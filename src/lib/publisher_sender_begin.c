/* The sender says hello and begins a version, and decides whether it can begin that again after a lost connection. */
#include <assert.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/publish.h"
#include "io/os/clock.h"
#include "io/os/files/fs_os.h"
#include "lib/publisher_sender_inside.h"
#include "patch/disk/proof.h"

/* --- Connecting --- */

static struct gw_text text_of(const char *text)
{
	return (struct gw_text){text, strlen(text)};
}

static int check_hello(const struct gw_m_pub_hello *h, struct gw_diag *why)
{
	const int are_names_long = h->policy.n > 64 || h->run_name.n > 64;
	const int are_paths_long = h->checkpoint.n > 1024 || h->keep.n > 1024;
	const int rewinds_run = h->rewind && h->rank == 0;

	if (rewinds_run && !h->checkpoint.n)
		return gw_diag_set(why, GW_EINVAL, "rewinding a run when the publisher is made needs a checkpoint");
	if (are_names_long || are_paths_long)
		return gw_diag_set(why, GW_EINVAL,
				   "policy and run names may have at most 64 bytes, and a checkpoint path and the keep "
				   "patterns at most 1024");
	return 0;
}

/* The daemon has another working directory. Returns NULL if the path needs no change, or cannot be changed. */
static char *make_absolute(const char *path)
{
	char *here, *absolute;

	if (!path[0] || path[0] == '/')
		return NULL;
	here = getcwd(NULL, 0);
	absolute = here ? gw_path_join(here, path) : NULL;
	free(here);
	return absolute;
}

/* Only the first hello may begin or rewind a run. A trainer that has been replaced must not take the policy back. */
static int send_hello(struct godwit_publisher *p, const struct gw_checkpoint_proof *proof)
{
	const int is_first = !p->sender.connection.was_welcomed;
	const char *checkpoint = is_first ? p->info.checkpoint : "";
	char *absolute = make_absolute(checkpoint);
	struct gw_m_pub_hello h = {.protocol = GW_PUT_PROTOCOL,
				   .policy = text_of(p->info.policy),
				   .run_name = text_of(p->info.run_name),
				   .rank = p->info.rank,
				   .ranks = p->info.ranks,
				   .checkpoint = text_of(absolute ? absolute : checkpoint),
				   .first_version = p->info.first_version,
				   .keep = text_of(p->info.keep),
				   .is_reconnecting = is_in(p, STATE(RESUMING_OPEN) | STATE(RESUMING_ENDED)) != 0,
				   .wants_steps = p->info.rank == 0,
				   .steps_after = p->steps.after,
				   .rewind = is_first && (p->info.flags & GODWIT_REWIND)};
	int err;

	gw_put_identity_describe(&p->identity, &h);
	memcpy(h.checkpoint_proof, proof, sizeof *proof);
	err = check_hello(&h, &p->sender.why);
	if (!err)
		err = gw_sender_check_sent(p, gw_connection_send_hello(&p->sender.connection, &h));
	free(absolute);
	return err;
}

/* The daemon uses a checkpoint for a rank on another host only if that rank can read the same files. */
static int must_prove_checkpoint(const struct godwit_publisher *p)
{
	if (p->address.is_local || p->sender.connection.was_welcomed)
		return 0;
	return p->info.rank == 0 && p->info.checkpoint[0];
}

int gw_sender_dial(struct godwit_publisher *p)
{
	struct gw_checkpoint_proof proof = {0};
	int err;

	assert(is_in(p, STATE(IDLE) | BEGINNING_STATES));
	/* Reading the checkpoint may take longer than the daemon waits for a hello. */
	if (must_prove_checkpoint(p))
		proof = gw_checkpoint_prove_path(gw_fs_os(), p->info.checkpoint);
	err = gw_connection_dial(&p->sender.connection, &p->sender.why);
	if (err == GW_EUNREACH)
		return gw_sender_lose_connection(p);
	return err ? err : send_hello(p, &proof);
}

/* --- Beginning a version --- */

static int refuse_old_daemon(struct godwit_publisher *p)
{
	return gw_diag_set(&p->sender.why, GW_EVERSION, "the daemon is older than 0.5.0; upgrade it");
}

static int send_begin(struct godwit_publisher *p)
{
	const struct gw_connection_daemon *daemon = &p->sender.connection.daemon;
	struct gw_m_pub_begin *m = &p->version.begin;

	assert(is_in(p, BEGINNING_STATES));
	assert(p->sender.connection.state == GW_CONNECTION_READY);
	m->job = p->identity.job;
	m->resumes = p->version.instance == daemon->instance;
	m->age_ms = (gw_clock_mono_ns() - p->made_ns) / 1000000;
	return gw_sender_send_message(p, &(struct gw_msg){.type = GW_MSG_pub_begin, .u.pub_begin = *m});
}

static enum gw_sharing choose_sharing(const struct godwit_publisher *p)
{
	if (!p->address.is_local || p->gpu.finder) /* A GPU compares with the rank's own copies. */
		return GW_SHARING_NEVER;
	/* The rank has dropped its copies. */
	if (p->sender.was_shared)
		return GW_SHARING_WANTED;
	/* Hooks publish in the background, and divide replicas among the ranks. In other programs, each rank may put
	 * the whole model, and would keep a copy of it. */
	if (p->info.ranks > 1 && !p->sender.was_background)
		return GW_SHARING_WANTED;
	return GW_SHARING_POSSIBLE;
}

void gw_sender_count_turn(struct godwit_publisher *p, unsigned flags)
{
	p->turn++;
	p->flags = flags;
	if (flags & GODWIT_BACKGROUND)
		p->sender.was_background = 1;
}

int gw_sender_begin(struct godwit_publisher *p, uint64_t version, uint64_t first_token)
{
	struct gw_m_pub_begin *m = &p->version.begin;

	assert(is_in(p, STATE(IDLE)));
	*m = (struct gw_m_pub_begin){.turn = p->turn,
				     .version = version,
				     .token = first_token ? first_token : gw_fs_nonce(gw_fs_os()) | 1,
				     .partial = (p->flags & GODWIT_PARTIAL) != 0,
				     .rewind = (p->flags & GODWIT_REWIND) != 0,
				     .is_background = (p->flags & GODWIT_BACKGROUND) != 0,
				     .puts_precisions = !(p->flags & GODWIT_DERIVE_PRECISIONS),
				     .is_further = first_token != 0,
				     .timeout_ms = p->info.timeout_ms,
				     .wants_preview = 1,
				     .owns_tiles = 1,
				     .maps_scales = p->info.keep_scales != 0,
				     .sharing = (uint8_t)choose_sharing(p)};
	if (!p->sender.may_have_rewound)
		memcpy(m->run, p->result.run, sizeof p->result.run);
	gw_sender_enter(p, GW_SENDER_ASKING);
	return p->sender.connection.state == GW_CONNECTION_AWAY ? 0 : send_begin(p);
}

static int continue_listing(struct godwit_publisher *p)
{
	assert(p->listed <= p->count);
	if (p->listed == p->count) {
		gw_sender_enter(p, GW_SENDER_OPEN);
		return 0;
	}
	gw_sender_enter(p, GW_SENDER_LISTING);
	return gw_sender_send_message(p, &(struct gw_msg){.type = GW_MSG_pub_list, .u.pub_list.first = p->listed});
}

static int open_version(struct godwit_publisher *p, const struct gw_m_pub_begun *m, int base_fd)
{
	struct gw_sender_version *v = &p->version;
	const int sends_changes_plain = !v->begin.owns_tiles && !m->is_restoring;
	int err;

	gw_put_take_rules(p, m);
	copy_text(v->further_policies, sizeof v->further_policies, m->precisions);
	v->is_shared = p->address.is_local && sends_changes_plain;
	p->sender.was_shared = v->is_shared;
	err = gw_put_take_base(p, m, base_fd);
	memcpy(v->base_manifest, m->manifest, sizeof m->manifest);
	p->result = (struct godwit_published){.version = m->version};
	memcpy(p->result.run, m->run, sizeof m->run);
	p->newest = m->from;
	return err ? err : continue_listing(p);
}

/* Whether the changes that the rank has found so far still make the version that the daemon has now begun. */
static int can_send_again(const struct godwit_publisher *p, const struct gw_m_pub_begun *m)
{
	const struct gw_sender_version *v = &p->version;

	if (memcmp(m->manifest, v->base_manifest, sizeof m->manifest) || m->version != p->result.version)
		return 0;
	/* Tiles are coded for one layout. */
	if (v->begin.owns_tiles && m->layout != p->layout)
		return 0;
	/* A rank that has compared with the daemon's base has no bits of its own to restore it from. */
	return !(v->is_shared && m->is_restoring);
}

void gw_sender_begin_first_pass(struct godwit_publisher *p)
{
	gw_sender_enter(p, p->version.begin.owns_tiles ? GW_SENDER_SENDING_CLAIMS : GW_SENDER_SENDING_PLAIN);
}

int gw_sender_on_begun(struct godwit_publisher *p, const struct gw_m_pub_begun *m, int base_fd)
{
	struct gw_sender_version *v = &p->version;
	const int needs_plain_pass = m->is_shared || m->is_restoring;

	if (!m->job)
		return refuse_old_daemon(p);
	p->sender.exchange = (struct gw_sender_exchange){0};
	p->sender.writer.n = 0;
	v->instance = p->sender.connection.daemon.instance;
	/* From now on the rank joins no other job's versions. */
	p->identity.job = m->job;
	v->is_restoring = m->is_restoring;
	v->repair = (struct gw_share_repair){m->is_collecting, m->lost_first, m->lost_end};
	if (needs_plain_pass)
		v->begin.owns_tiles = 0;
	v->begin.sharing = GW_SHARING_NEVER; /* If the version is sent again, it is sent in the same way. */
	if (is_in(p, STATE(ASKING)))
		return open_version(p, m, base_fd);
	if (!can_send_again(p, m))
		return gw_sender_give_up(p, p->sender.connection.away_cause);
	if (is_in(p, STATE(RESUMING_OPEN)))
		gw_sender_enter(p, GW_SENDER_OPEN);
	else
		gw_sender_begin_first_pass(p);
	return 0;
}

int gw_sender_on_tensors(struct godwit_publisher *p, const struct gw_m_pub_tensors *m)
{
	const int err = gw_put_take_tensors(p, m);

	return err ? err : continue_listing(p);
}

/* --- The welcome --- */

/* Whether the trainer may go on from the version of that manifest. */
static int is_trainers_newest(const struct gw_m_pub_welcome *m, const uint8_t manifest[32])
{
	static const uint8_t none[sizeof m->abandoned];

	return !memcmp(m->manifest, manifest, sizeof none) ||
	       (!memcmp(m->abandoned, manifest, sizeof none) && memcmp(m->abandoned, none, sizeof none) != 0);
}

/* proto/PUBLISH.md, "A lost connection" and "When the daemon dies". */
static int resume_version(struct godwit_publisher *p, const struct gw_m_pub_welcome *m)
{
	const struct gw_sender_version *v = &p->version;
	const int has_base = !is_in(p, STATE(ASKING));

	/* The daemon has recorded the version, and only its answer was lost. */
	if (v->answer.is_preview && is_trainers_newest(m, v->answer.manifest)) {
		gw_sender_become_published(p);
		return 0;
	}
	/* The daemon that has begun the version knows it by its token, and also knows what has become of it. */
	if (v->instance == m->instance)
		return send_begin(p);
	/* On another base, the version may have another number or meaning. */
	if (has_base && !is_trainers_newest(m, v->base_manifest))
		return gw_sender_give_up(p, p->sender.connection.away_cause);
	return send_begin(p);
}

int gw_sender_on_welcome(struct godwit_publisher *p, const struct gw_m_pub_welcome *m)
{
	struct gw_connection *c = &p->sender.connection;
	const int is_first = !c->was_welcomed;

	if (!m->knows_tokens)
		return refuse_old_daemon(p);
	gw_connection_welcomed(c, m);
	if (m->steps_after)
		p->steps.after = m->steps_after;
	if (!is_in(p, STATE(IDLE)))
		return resume_version(p, m);
	if (is_first || !is_trainers_newest(m, p->manifest))
		p->newest = m->newest;
	/* A trainer that connects again knows which run it continues. */
	if (is_first)
		copy_text(p->note, sizeof p->note, m->note);
	return 0;
}
