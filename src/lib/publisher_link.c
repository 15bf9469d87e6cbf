/* A publisher's connection: making it, batches out, answers in. */
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/num.h"
#include "base/publish.h"
#include "io/os/clock.h"
#include "io/os/files/fs_os.h"
#include "io/os/sockets/seqpacket.h"
#include "io/os/sockets/stream.h"
#include "lib/publisher.h"
#include "trust/key.h"

enum { PING_MS = 1000, PATIENCE_MS = 3000 }; /* a daemon on a busy host is given so long in any case */
enum { REDIAL_MS = 100 };

static int give_up(struct godwit_publisher *p, int err)
{
	if (p->version.may_be_published)
		return gw_diag_set(
			gw_put_link_why(p), GW_EDOUBT,
			"the daemon did not confirm that version %llu was published (%s); publish it again with the "
			"same number",
			(unsigned long long)p->result.version, gw_err_text(err));
	return gw_diag_set(gw_put_link_why(p), GW_EUNREACH, "cannot communicate with the daemon at %s: %s%s",
			   p->info.daemon, gw_err_text(err),
			   p->state != GW_PUT_HELLO || p->version.losses ? ""
			   : p->local		    ?
				"; check that godwitd is running with publish.policy set, and that this user may use "
				"its socket; `godwit up --publish POLICY` starts such a daemon"
				      :
					"; check that the address matches the daemon's publish.listen, and the "
					"secret its publish.secret, as they do in the GODWIT_CLUSTER that `godwit up "
					"--cluster HOST` writes");
}

static void hang_up(struct godwit_publisher *p)
{
	gw_channel_free(p->channel);
	(void)gw_shm_unmap(&p->ring);
	if (p->version.stage != GW_STAGE_FILLING)
		(void)gw_shm_unmap(&p->base); /* so that it goes with its daemon */
	p->channel = NULL;
	p->pinged_ns = 0;
	p->is_broken = p->version.has_urged = p->version.is_wait_known = p->version.is_received = 0;
}

/* The connection failed, and the daemon did not say why. Returns 0 if the daemon is expected back. */
static int lost(struct godwit_publisher *p, int err)
{
	if (!gw_put_expects_daemon(p, err))
		return give_up(p, p->version.losses ? p->lost_err : err);
	hang_up(p);
	p->state = GW_PUT_AWAY;
	return 0;
}

/* --- in --- */

static int list_on(struct godwit_publisher *p)
{
	p->state = p->listed < p->count ? GW_PUT_LIST : GW_PUT_OPEN;
	p->version.stage = p->state == GW_PUT_OPEN ? GW_STAGE_FILLING : GW_STAGE_ASKED;
	return p->state == GW_PUT_OPEN
		       ? 0
		       : gw_put_send(p, &(struct gw_msg){.type = GW_MSG_pub_list, .u.pub_list.first = p->listed});
}

int gw_put_check_rewind(struct godwit_publisher *p)
{
	return p->daemon_rewinds ? 0
				 : gw_diag_set(gw_put_link_why(p), GW_EVERSION,
					       "the daemon is too old to rewind a run; upgrade it, or choose a new run name");
}

int gw_put_begin(struct godwit_publisher *p)
{
	struct gw_m_pub_begin *m = &p->version.begin;

	if (m->rewind && gw_put_check_rewind(p))
		return GW_EVERSION;
	if (!p->daemon_knows_tokens && !p->local && p->info.keep_scales)
		return gw_diag_set(gw_put_link_why(p), GW_EVERSION, "the daemon is too old to keep scales on another host; upgrade it");
	/* An older daemon would keep an owner of tiles until all ranks have ended. */
	if (!p->daemon_knows_tokens && p->info.ranks > 1 && !m->is_background)
		m->owns_tiles = 0;
	m->job = p->identity.job;
	m->resumes = p->version.instance == p->instance;
	m->age_ms = (gw_clock_mono_ns() - p->made_ns) / 1000000;
	p->state = GW_PUT_BEGIN;
	return gw_put_send(p, &(struct gw_msg){.type = GW_MSG_pub_begin, .u.pub_begin = p->version.begin});
}

static int answered(struct godwit_publisher *p)
{
	gw_share_end(p->share, 1, p->version.begin.partial);
	gw_put_work_stop(p, 0);
	p->version.is_received = 1;
	p->state = GW_PUT_ANSWERED;
	return 0;
}

/* A version that was begun on one base may have another number or meaning on the next.
 * An older daemon that has lost only this connection has already failed the version for all ranks. */
static int resume_version(struct godwit_publisher *p, const struct gw_m_pub_welcome *m, int is_same_daemon)
{
	const struct gw_put_version *v = &p->version;

	if (v->answer.is_preview && !memcmp(m->manifest, v->answer.manifest, sizeof m->manifest))
		return answered(p);
	if (is_same_daemon && m->knows_tokens && v->instance == m->instance)
		return gw_put_begin(p);
	if ((v->losses && !m->knows_tokens && is_same_daemon) ||
	    (v->stage != GW_STAGE_ASKED && memcmp(m->manifest, v->base_manifest, sizeof m->manifest)))
		return give_up(p, p->lost_err);
	return gw_put_begin(p);
}

static int welcomed(struct godwit_publisher *p, const struct gw_m_pub_welcome *m)
{
	const int is_same_daemon = m->instance == p->instance;

	p->instance = m->instance;
	p->lost_ns = 0;
	p->daemon_rewinds = m->knows_rewind;
	p->daemon_knows_tokens = m->knows_tokens;
	if (p->version.stage != GW_STAGE_NONE)
		return resume_version(p, m, is_same_daemon);
	if (!p->welcomed && p->info.flags & GODWIT_REWIND && gw_put_check_rewind(p))
		return GW_EVERSION;
	p->newest = m->newest;
	if (!p->welcomed) /* A trainer that connects again knows which run it continues. */
		(void)snprintf(p->note, sizeof p->note, "%.*s", (int)m->note.n, m->note.n ? m->note.p : "");
	p->welcomed = 1;
	p->state = GW_PUT_IDLE;
	return 0;
}

static int begun(struct godwit_publisher *p, const struct gw_m_pub_begun *m, int fd)
{
	struct gw_put_version *v = &p->version;
	int err;

	p->sent = p->taken = p->writer.n = 0;
	v->pass = GW_PASS_CLAIMS;
	v->instance = p->instance;
	if (m->job) /* From now on the rank joins no other job's versions. */
		p->identity.job = m->job;
	v->is_restoring = m->is_restoring;
	v->repair = (struct gw_share_repair){m->is_collecting, m->lost_first, m->lost_end};
	v->begin.owns_tiles &= m->layout && !m->is_shared && !m->is_restoring;
	v->begin.sharing = GW_SHARING_NEVER; /* If the version is sent again, it is sent in the same way. */
	if (v->stage != GW_STAGE_ASKED) {
		if (memcmp(m->manifest, v->base_manifest, sizeof m->manifest) || m->version != p->result.version ||
		    (v->begin.owns_tiles && m->layout != p->layout) || (v->is_shared && m->is_restoring))
			return give_up(p, p->lost_err);
		p->state = GW_PUT_OPEN;
		return 0;
	}
	gw_put_take_rules(p, m);
	(void)snprintf(p->unbegun, sizeof p->unbegun, "%.*s", (int)m->precisions.n, m->precisions.n ? m->precisions.p : "");
	p->must_begin_further = !v->begin.is_further;
	p->was_shared = v->is_shared = p->local && !v->begin.owns_tiles && !m->is_restoring;
	err = gw_put_take_base(p, m, fd);
	memcpy(v->base_manifest, m->manifest, sizeof m->manifest);
	p->result = (struct godwit_published){.version = m->version};
	memcpy(p->result.run, m->run, sizeof m->run);
	p->newest = m->from;
	return err ? err : list_on(p);
}

static int published(struct godwit_publisher *p, const struct gw_m_ctl_published *m)
{
	p->version.answer = *m;
	(void)snprintf(p->version.note, sizeof p->version.note, "%.*s", (int)m->note.n, m->note.n ? m->note.p : "");
	return m->is_preview ? 0 : answered(p);
}

static int take_old_bits(struct godwit_publisher *p, const struct gw_m_pub_old *m)
{
	const int err = gw_share_take_old(p->share, m->records.p, m->records.n);

	return err ? err : gw_put_send(p, &(struct gw_msg){.type = GW_MSG_pub_taken});
}

static int take_scales(struct godwit_publisher *p, const struct gw_m_pub_old *m)
{
	if (m->records.n != p->reading.bytes)
		return GW_EMALFORMED;
	memcpy(p->base.p + p->reading.offset, m->records.p, m->records.n);
	p->reading.offset += m->records.n;
	p->state = GW_PUT_OPEN;
	return 0;
}

static int is_resuming(const struct godwit_publisher *p)
{
	return p->state == GW_PUT_BEGIN && p->version.stage == GW_STAGE_ENDED;
}

static int proceed(struct godwit_publisher *p, const struct gw_m_pub_proceed *m)
{
	p->state = GW_PUT_OPEN;
	return ++p->version.pass == GW_PASS_BODIES ? gw_share_take_models(p->share, m->models.p, m->models.n) : 0;
}

void gw_put_take_answer(struct godwit_publisher *p)
{
	const struct gw_m_ctl_published *m = &p->version.answer;

	memcpy(p->result.run, m->run, sizeof m->run);
	p->may_have_rewound = 0;
	p->result.changed = m->changed;
	p->result.elements = m->elements;
	p->result.patch_bytes = m->patch_bytes;
	p->result.already = m->already;
	memcpy(p->note, p->version.note, sizeof p->version.note);
	gw_put_note_findings(p);
	p->newest = m->version;
	memcpy(p->manifest, m->already ? p->version.base_manifest : m->manifest, sizeof p->manifest);
	if (m->already && m->changed) /* A further precision has kept its own bits, so the copies are only a guess. */
		memset(p->manifest, 0, sizeof p->manifest);
	p->state = GW_PUT_IDLE;
	gw_put_forget_version(p);
}

static int refused(struct godwit_publisher *p, const struct gw_m_ctl_reply *m)
{
	return gw_diag_set(gw_put_link_why(p), m->err < 0 && m->err > -1000 ? (int)m->err : GW_EIO, "%.*s", (int)m->text.n,
			   m->text.n ? m->text.p : "");
}

static int take(struct godwit_publisher *p, const struct gw_msg *m, int fd)
{
	int err;

	switch (m->type) {
	case GW_MSG_ctl_reply:
		p->version.is_refused = 1;
		return refused(p, &m->u.ctl_reply);
	case GW_MSG_pub_ping:
		p->pinged_ns = 0;
		if ((m->u.pub_ping.value || p->version.is_received) && p->state == GW_PUT_END) {
			p->version.is_received = 1;
			p->version.is_dismissed |= m->u.pub_ping.value == GW_PING_FAREWELL;
			p->version.is_wait_known |= m->u.pub_ping.value == GW_PING_WAITING;
			p->version.has_all_ranks |= m->u.pub_ping.has_all_ranks;
		}
		gw_put_progress_heard(p, &m->u.pub_ping);
		return 0;
	case GW_MSG_pub_receipt:
		return is_resuming(p) ? gw_put_await_outcome(p) : GW_ESTATE;
	case GW_MSG_pub_welcome:
		return p->state == GW_PUT_HELLO ? welcomed(p, &m->u.pub_welcome) : GW_ESTATE;
	case GW_MSG_pub_begun:
		return p->state == GW_PUT_BEGIN ? begun(p, &m->u.pub_begun, fd) : GW_ESTATE;
	case GW_MSG_pub_tensors:
		err = p->state == GW_PUT_LIST ? gw_put_take_tensors(p, &m->u.pub_tensors) : GW_ESTATE;
		return err ? err : list_on(p);
	case GW_MSG_pub_taken:
		return p->taken < p->sent && m->u.pub_taken.batches == ++p->taken ? 0 : GW_ESTATE;
	case GW_MSG_pub_old:
		if (p->state == GW_PUT_READ)
			return take_scales(p, &m->u.pub_old);
		return p->state == GW_PUT_PAUSED ? take_old_bits(p, &m->u.pub_old) : GW_ESTATE;
	case GW_MSG_pub_proceed:
		return p->state == GW_PUT_PAUSED ? proceed(p, &m->u.pub_proceed) : GW_ESTATE;
	case GW_MSG_ctl_published:
		return p->state == GW_PUT_END || is_resuming(p) ? published(p, &m->u.ctl_published) : GW_ESTATE;
	default:
		return GW_EUNKNOWN;
	}
}

/* A daemon that waits for other ranks answers pings; one that hangs does not. */
static int mind_silence(struct godwit_publisher *p)
{
	uint64_t now = gw_clock_mono_ns();
	int is_idle;

	if (p->pinged_ns)
		return now - p->pinged_ns > gw_max_u64(p->info.timeout_ms, PATIENCE_MS) * 1000000 ? lost(p, GW_ETIMEOUT)
												  : 0;
	is_idle = p->version.stage == GW_STAGE_FILLING && !atomic_exchange(&p->has_put, 0);
	if (is_idle && p->state == GW_PUT_OPEN && !p->daemon_knows_tokens)
		return 0; /* Pings show that the rank is not frozen, but an older daemon would take them for progress. */
	p->pinged_ns = now;
	return gw_put_send(p, &(struct gw_msg){.type = GW_MSG_pub_ping, .u.pub_ping = {p->watcher.ping, .is_idle = is_idle != 0}});
}

int gw_put_hear(struct godwit_publisher *p, int timeout_ms)
{
	struct gw_msg m;
	int fd, err;

	if (p->state == GW_PUT_AWAY) {
		(void)poll(NULL, 0, timeout_ms < 0 || timeout_ms > REDIAL_MS ? REDIAL_MS : timeout_ms);
		return gw_put_connect(p);
	}
	err = gw_seq_wait(gw_channel_fd(p->channel), 0, timeout_ms < 0 || timeout_ms > PING_MS ? PING_MS : timeout_ms);
	if (err == GW_ETIMEOUT)
		return p->state == GW_PUT_IDLE ? 0 : mind_silence(p);
	if (!err)
		err = gw_channel_receive(p->channel, &m, &fd);
	if (err == GW_ECLOSED) /* A Unix socket reports a reset before the messages that came earlier. */
		err = gw_channel_receive(p->channel, &m, &fd) ? err : 0;
	if (err)
		return err == GW_EAGAIN ? 0 : lost(p, err);
	if (p->pinged_ns) /* it stands behind batches */
		p->pinged_ns = gw_clock_mono_ns();
	err = take(p, &m, fd);
	gw_seq_close_fds(&fd, 1);
	return err;
}

/* --- out --- */

/* Tries a step of the channel until it is done. */
static int finish(struct godwit_publisher *p, int (*step)(struct gw_channel *c))
{
	int err;

	while ((err = step(p->channel)) == GW_EAGAIN)
		if (gw_seq_wait(gw_channel_fd(p->channel), step == gw_channel_flush, (int)p->info.timeout_ms))
			return GW_ETIMEOUT;
	return err;
}

static int send_with(struct godwit_publisher *p, const struct gw_msg *m, int fd)
{
	int err = p->is_broken ? 0 : gw_channel_send(p->channel, m, fd);

	if (!err && !p->is_broken)
		err = finish(p, gw_channel_flush);
	p->is_broken |= err == GW_ECLOSED; /* Reading finds the end, after the daemon's last words. */
	return err && !p->is_broken ? give_up(p, err) : 0;
}

int gw_put_send(struct godwit_publisher *p, const struct gw_msg *m)
{
	return send_with(p, m, -1);
}

/* The daemon reads messages in order, so its answer to this ping confirms the whole share. */
int gw_put_await_outcome(struct godwit_publisher *p)
{
	p->state = GW_PUT_END;
	return gw_put_send(p, &(struct gw_msg){.type = GW_MSG_pub_ping, .u.pub_ping.value = 1});
}

int gw_put_fetch(struct godwit_publisher *p, uint64_t offset, uint64_t bytes)
{
	int err = gw_put_unwatch(p);

	for (p->reading.offset = offset; !err && p->reading.offset < offset + bytes;) {
		if (p->state == GW_PUT_OPEN) {
			p->state = GW_PUT_READ;
			p->reading.bytes = (uint32_t)gw_min_u64(GW_OLD_BITS_MAX, offset + bytes - p->reading.offset);
			err = gw_put_send(p, &(struct gw_msg){.type = GW_MSG_pub_read, .u.pub_read = p->reading});
		} else {
			err = gw_put_hear(p, -1);
		}
	}
	if (!err)
		gw_put_watch(p);
	return err;
}

int gw_put_send_batch(void *publisher, struct gw_batch_writer *w)
{
	struct godwit_publisher *p = publisher;
	const uint32_t slot = (uint32_t)(p->sent % GW_RING_SLOTS);
	struct gw_msg m = {.type = GW_MSG_pub_batch, .u.pub_batch.records = {w->p, w->n}};
	int err = 0;

	while (!err && p->state == GW_PUT_OPEN && !p->watcher.must_stop && p->sent - p->taken == GW_RING_SLOTS)
		err = gw_put_hear(p, REDIAL_MS);
	if (err || p->state != GW_PUT_OPEN || p->watcher.must_stop)
		return err ? err : GW_EAGAIN;
	if (p->local) {
		memcpy(p->ring.p + (size_t)slot * GW_BATCH_MAX, w->p, w->n);
		m.u.pub_batch = (struct gw_m_pub_batch){.slot = slot, .slot_bytes = (uint32_t)w->n};
	}
	p->sent++;
	err = gw_put_send(p, &m);
	while (!err && p->state == GW_PUT_OPEN && p->is_broken) /* The daemon waits only briefly for this rank. */
		err = gw_put_hear(p, REDIAL_MS);
	return err || p->state == GW_PUT_OPEN ? err : GW_EAGAIN;
}

/* --- connecting --- */

static int dial_local(struct godwit_publisher *p)
{
	char *path;
	int fd, err;

	if (p->ambiguous.text[0])
		return gw_diag_set(gw_put_link_why(p), GW_EINVAL, "%s", p->ambiguous.text);
	path = gw_path_join(p->info.daemon, "publish.sock");
	err = path ? gw_seq_connect(path, &fd, NULL) : GW_ENOMEM;
	free(path);
	return err ? lost(p, err) : gw_channel_new(&p->channel, fd, NULL, 0);
}

static int dial_remote(struct godwit_publisher *p)
{
	struct gw_channel_secret secret;
	enum { CONNECT_MS = 5000 };
	struct gw_stream_address at[GW_STREAM_ADDRESSES_MAX];
	size_t count;
	int fd, err = gw_stream_addresses_of(at, GW_STREAM_ADDRESSES_MAX, &count, p->info.daemon, gw_put_link_why(p)) ? GW_EINVAL : 0;

	if (!err)
		err = gw_channel_secret(&secret, gw_fs_os(), p->info.secret, gw_put_link_why(p));
	if (err)
		return err;
	err = count > 1 ? gw_stream_connect_any(&fd, at, count, CONNECT_MS, NULL) : gw_stream_connect(&fd, at);
	if (!err)
		err = gw_channel_new(&p->channel, fd, &secret, 0);
	gw_wipe(&secret, sizeof secret);
	if (!err)
		err = finish(p, gw_channel_greet);
	return err ? lost(p, err) : 0;
}

static int make_ring(struct godwit_publisher *p, int *fd)
{
	int err = gw_memfd_new("godwit-ring", fd);

	if (!err)
		err = gw_memfd_resize(*fd, GW_RING_BYTES);
	if (!err)
		err = gw_memfd_seal(*fd, GW_SEAL_SIZE);
	return err ? err : gw_shm_map(*fd, GW_RING_BYTES, 1, &p->ring);
}

static struct gw_text text(const char *s)
{
	return (struct gw_text){s, strlen(s)};
}

/* Only the first hello may begin a run: a trainer that was replaced must not take the policy back. */
static int say_hello(struct godwit_publisher *p, int ring)
{
	const char *given = p->welcomed ? "" : p->info.checkpoint;
	char *here = getcwd(NULL, 0), *path = here && given[0] && given[0] != '/' ? gw_path_join(here, given) : NULL;
	struct gw_msg m = {.type = GW_MSG_pub_hello};
	struct gw_m_pub_hello *h = &m.u.pub_hello;
	int err;

	*h = (struct gw_m_pub_hello){.protocol = GW_PUT_PROTOCOL,
				     .policy = text(p->info.policy),
				     .run_name = text(p->info.run_name),
				     .rank = p->info.rank,
				     .ranks = p->info.ranks,
				     .checkpoint = text(path ? path : given),
				     .first_version = p->info.first_version,
				     .keep = text(p->info.keep),
				     .is_reconnecting = p->version.stage > GW_STAGE_ASKED,
				     .rewind = !p->welcomed && p->info.flags & GODWIT_REWIND};
	gw_put_identity_describe(&p->identity, h);
	memcpy(h->checkpoint_proof, &p->proof, sizeof p->proof);
	if (h->rewind && !h->rank && !h->checkpoint.n)
		err = gw_diag_set(gw_put_link_why(p), GW_EINVAL, "rewinding a run when the publisher is made needs a checkpoint");
	else if (h->policy.n > 64 || h->run_name.n > 64 || h->checkpoint.n > 1024 || h->keep.n > 1024)
		err = gw_diag_set(gw_put_link_why(p), GW_EINVAL,
				  "policy and run names may have at most 64 bytes, and a checkpoint path "
				  "and the keep patterns at most 1024");
	else
		err = send_with(p, &m, ring);
	free(here);
	free(path);
	return err;
}

int gw_put_connect(struct godwit_publisher *p)
{
	int ring = -1, err = make_ring(p, &ring);

	p->state = GW_PUT_HELLO;
	/* Reading may take longer than the daemon waits for a hello. */
	if (!p->local && !p->welcomed && !p->info.rank && p->info.checkpoint[0])
		p->proof = gw_checkpoint_prove_path(gw_fs_os(), p->info.checkpoint);
	if (!err)
		err = p->local ? dial_local(p) : dial_remote(p);
	if (!err && p->channel)
		err = say_hello(p, ring);
	gw_seq_close_fds(&ring, 1);
	return err;
}

/* A socket that is closed with answers unread is reset, and the daemon would lose the last words: a receipt, or a
 * reason. */
static void linger(struct godwit_publisher *p)
{
	int fd = gw_channel_fd(p->channel), passed, err = shutdown(fd, SHUT_WR);
	struct gw_msg m;

	while ((!err || err == GW_EAGAIN) && !gw_seq_wait(fd, 0, PING_MS)) {
		err = gw_channel_receive(p->channel, &m, &passed);
		gw_seq_close_fds(&passed, 1);
	}
}

void gw_put_disconnect(struct godwit_publisher *p)
{
	(void)gw_put_unwatch(p);
	if (p->channel && p->pid == getpid()) /* a child of fork shares the socket */
		linger(p);
	gw_bar_erase(&p->progress.bar);
	gw_put_work_stop(p, p->pid != getpid());
	(void)gw_put_drop_held(p, NULL);
	gw_put_close_checkpoint(p);
	gw_put_forget_version(p);
	hang_up(p);
	p->lost_ns = 0;
	p->state = GW_PUT_IDLE;
}
