/* The sender's steps: it hands each message to its handler, and sends the passes. */
#include <assert.h>
#include <poll.h>
#include <string.h>

#include "base/num.h"
#include "base/utf8.h"
#include "io/os/files/fs_os.h"
#include "io/os/sockets/seqpacket.h"
#include "lib/publisher_sender_inside.h"

enum { STALE_MESSAGES_MAX = 4 };

/* --- Receiving --- */

static int on_taken(struct godwit_publisher *p, const struct gw_m_pub_taken *m)
{
	struct gw_sender_exchange *e = &p->sender.exchange;

	if (e->batches_taken == e->batches_sent || m->batches != e->batches_taken + 1)
		return GW_ESTATE;
	e->batches_taken++;
	return 0;
}

static int on_scales(struct godwit_publisher *p, const struct gw_m_pub_old *m)
{
	struct gw_m_pub_read *reading = &p->sender.reading;

	if (m->records.n != reading->bytes)
		return GW_EMALFORMED;
	memcpy(p->base.p + reading->offset, m->records.p, m->records.n);
	reading->offset += m->records.n;
	gw_sender_enter(p, GW_SENDER_OPEN);
	return 0;
}

static int on_corrections(struct godwit_publisher *p, const struct gw_m_pub_old *m)
{
	const int err = gw_share_take_old(p->share, m->records.p, m->records.n, &p->sender.why);

	return err ? err : gw_sender_send_message(p, &(struct gw_msg){.type = GW_MSG_pub_taken});
}

static int on_proceed(struct godwit_publisher *p, const struct gw_m_pub_proceed *m)
{
	if (is_in(p, STATE(AWAITING_CORRECTIONS))) {
		gw_sender_enter(p, GW_SENDER_SENDING_PROPOSALS);
		return 0;
	}
	gw_sender_enter(p, GW_SENDER_SENDING_BODIES);
	return gw_share_take_models(p->share, m->models.p, m->models.n);
}

/* The confirmation is not worth a wait. If the daemon has gone, that shows when the sender next receives. */
static void on_step_record(struct godwit_publisher *p, const struct gw_m_pub_step *m)
{
	gw_put_steps_add(&p->steps, m);
	gw_connection_try_send(&p->sender.connection,
			       &(struct gw_msg){.type = GW_MSG_pub_step, .u.pub_step.serial = m->serial});
}

/* The states in which the daemon may send that message once it has welcomed the rank. */
static unsigned states_expecting(const struct gw_msg *m)
{
	switch (m->type) {
	case GW_MSG_pub_begun:
		return BEGINNING_STATES;
	case GW_MSG_pub_tensors:
		return STATE(LISTING);
	case GW_MSG_pub_old:
		return STATE(READING) | BETWEEN_PASSES;
	case GW_MSG_pub_proceed:
		return BETWEEN_PASSES;
	case GW_MSG_pub_receipt:
		return STATE(RESUMING_ENDED);
	case GW_MSG_ctl_published:
		return AFTER_PASSES | STATE(RESUMING_ENDED);
	default:
		return ~0u;
	}
}

static int is_expected(const struct godwit_publisher *p, const struct gw_msg *m)
{
	const int is_greeting = p->sender.connection.state == GW_CONNECTION_GREETING;

	if (m->type == GW_MSG_ctl_reply || m->type == GW_MSG_pub_ping)
		return 1;
	if (m->type == GW_MSG_pub_welcome)
		return is_greeting;
	return !is_greeting && is_in(p, states_expecting(m));
}

static int dispatch(struct godwit_publisher *p, const struct gw_msg *m, int fd)
{
	switch (m->type) {
	case GW_MSG_ctl_reply:
		return gw_sender_on_refusal(p, &m->u.ctl_reply);
	case GW_MSG_pub_ping:
		gw_sender_on_ping(p, &m->u.pub_ping);
		return 0;
	case GW_MSG_pub_welcome:
		return gw_sender_on_welcome(p, &m->u.pub_welcome);
	case GW_MSG_pub_begun:
		return gw_sender_on_begun(p, &m->u.pub_begun, fd);
	case GW_MSG_pub_tensors:
		return gw_sender_on_tensors(p, &m->u.pub_tensors);
	case GW_MSG_pub_taken:
		return on_taken(p, &m->u.pub_taken);
	case GW_MSG_pub_old:
		return is_in(p, STATE(READING)) ? on_scales(p, &m->u.pub_old) : on_corrections(p, &m->u.pub_old);
	case GW_MSG_pub_proceed:
		return on_proceed(p, &m->u.pub_proceed);
	case GW_MSG_pub_receipt: /* The daemon still has the whole share from an earlier connection. */
		return gw_sender_ask_for_confirmation(p);
	case GW_MSG_ctl_published:
		gw_sender_on_published(p, &m->u.ctl_published);
		return 0;
	case GW_MSG_pub_step:
		on_step_record(p, &m->u.pub_step);
		return 0;
	default:
		return GW_EUNKNOWN;
	}
}

static int receive(struct godwit_publisher *p, int timeout_ms)
{
	struct gw_msg m;
	int fd, err = gw_connection_receive(&p->sender.connection, timeout_ms, &m, &fd);

	if (err == GW_EAGAIN)
		return 0;
	if (err == GW_ETIMEOUT)
		return gw_sender_on_silence(p);
	if (err)
		return gw_sender_lose_connection(p);
	err = is_expected(p, &m) ? dispatch(p, &m, fd) : GW_ESTATE;
	gw_seq_close_fds(&fd, 1);
	return err;
}

/* Between versions the daemon sends only step records and pings, unless it turns the rank away or ends. */
void gw_sender_receive_steps(struct godwit_publisher *p)
{
	struct gw_sender *s = &p->sender;

	if (!is_in(p, STATE(IDLE) | STATE(PUBLISHED)) || s->connection.state != GW_CONNECTION_READY)
		return;
	for (unsigned i = 0; i < GW_PUT_STEPS_MAX && !s->has_stale_connection; i++) {
		struct gw_msg m;
		int fd = -1;
		const int err = gw_connection_receive(&s->connection, 0, &m, &fd);

		gw_seq_close_fds(&fd, 1);
		/* A connection that has ended says so again when the next version begins. */
		if (err)
			return;
		if (m.type == GW_MSG_pub_step)
			on_step_record(p, &m.u.pub_step);
		else if (m.type != GW_MSG_pub_ping)
			s->has_stale_connection = 1;
	}
}

/* --- Sending a pass --- */

static int is_pass_broken_off(const struct godwit_publisher *p)
{
	return is_in(p, STATE(RESUMING_ENDED)) || p->sender.caller.wants_stop;
}

static int is_ring_full(const struct gw_sender_exchange *e)
{
	assert(e->batches_sent - e->batches_taken <= GW_RING_SLOTS);
	return e->batches_sent - e->batches_taken == GW_RING_SLOTS;
}

/* The share calls this with each full batch. GW_EAGAIN makes it break off the pass. */
static int send_batch(void *publisher, struct gw_batch_writer *w)
{
	struct godwit_publisher *p = publisher;
	struct gw_sender *s = &p->sender;
	int err = 0;

	while (!err && !is_pass_broken_off(p) && is_ring_full(&s->exchange))
		err = receive(p, RETRY_MS);
	if (err)
		return err;
	if (is_pass_broken_off(p))
		return GW_EAGAIN;
	err = gw_sender_check_sent(p, gw_connection_send_batch(&s->connection, s->exchange.batches_sent++, w->p, w->n));
	/* The daemon keeps a lost rank's place only briefly, so the rest of the pass is not encoded first. */
	while (!err && s->connection.cannot_send)
		err = receive(p, RETRY_MS);
	if (err)
		return err;
	return is_in(p, SENDING_STATES) ? 0 : GW_EAGAIN;
}

/* The checkpoint is only a guess at the old bits, so one that cannot be read is no error. */
static int write_claims(struct godwit_publisher *p)
{
	const int needs_guess = p->info.checkpoint[0] && gw_share_has_new_parts(p->share);
	struct gw_checkpoint *checkpoint = NULL;
	int err;

	if (needs_guess && gw_checkpoint_open(&checkpoint, gw_fs_os(), p->info.checkpoint, NULL))
		checkpoint = NULL;
	err = gw_share_claim(p->share, checkpoint, &p->sender.writer, &p->sender.why);
	gw_checkpoint_close(checkpoint);
	return err;
}

static int write_pass(struct godwit_publisher *p)
{
	struct gw_sender *s = &p->sender;
	const int may_send_changes = gw_put_follows_own_version(p) && !p->version.is_restoring;

	switch ((enum gw_sender_state)s->state) {
	case GW_SENDER_SENDING_PLAIN:
		return gw_share_send_plain(p->share, may_send_changes, &s->writer, &s->why);
	case GW_SENDER_SENDING_CLAIMS:
		return write_claims(p);
	case GW_SENDER_SENDING_PROPOSALS:
		return gw_share_propose(p->share, &p->version.repair, &s->writer);
	default:
		assert(s->state == GW_SENDER_SENDING_BODIES);
		return gw_share_code(p->share, &s->writer, &s->why);
	}
}

static int end_pass(struct godwit_publisher *p)
{
	const struct gw_m_pub_receipt receipt = {
		.batches = p->sender.exchange.batches_sent,
		.knows_all_rules = 1,
		.all_trial = p->served.findings.trial,
		.is_current = gw_put_follows_own_version(p) && gw_share_is_current(p->share),
	};
	const int err =
		gw_sender_send_message(p, &(struct gw_msg){.type = GW_MSG_pub_receipt, .u.pub_receipt = receipt});

	if (err)
		return err;
	if (is_in(p, STATE(SENDING_CLAIMS))) {
		gw_sender_enter(p, GW_SENDER_AWAITING_CORRECTIONS);
		return 0;
	}
	if (is_in(p, STATE(SENDING_PROPOSALS))) {
		gw_sender_enter(p, GW_SENDER_AWAITING_TABLES);
		return 0;
	}
	if (!p->sender.connection.cannot_send)
		p->version.may_be_published = 1;
	return gw_sender_ask_for_confirmation(p);
}

static int send_pass(struct godwit_publisher *p)
{
	int err = write_pass(p);

	if (!err)
		err = gw_batch_flush(&p->sender.writer);
	if (err == GW_EAGAIN && is_pass_broken_off(p))
		return 0;
	return err ? err : end_pass(p);
}

void gw_sender_end(struct godwit_publisher *p)
{
	assert(is_in(p, STATE(OPEN) | STATE(RESUMING_OPEN)));
	assert(!p->sender.caller.is_elsewhere);
	/* Only puts read the base. After a loss the next daemon needs its memory, and on another host it is a copy. */
	if (p->version.losses || !p->address.is_local)
		(void)gw_shm_unmap(&p->base);
	if (p->version.begin.rewind)
		p->sender.may_have_rewound = 1;
	if (is_in(p, STATE(OPEN)))
		gw_sender_begin_first_pass(p);
	else
		gw_sender_enter(p, GW_SENDER_RESUMING_ENDED);
}

/* --- Steps --- */

static int advance(struct godwit_publisher *p, int timeout_ms)
{
	if (gw_sender_must_urge(p))
		return gw_sender_urge(p);
	if (is_in(p, SENDING_STATES))
		return send_pass(p);
	if (p->sender.connection.state != GW_CONNECTION_AWAY)
		return receive(p, timeout_ms);
	if (timeout_ms < 0 || timeout_ms > RETRY_MS)
		timeout_ms = RETRY_MS;
	(void)poll(NULL, 0, timeout_ms);
	return gw_sender_dial(p);
}

int gw_sender_step(struct godwit_publisher *p, int timeout_ms)
{
	int err;

	assert(p->sender.connection.state != GW_CONNECTION_CLOSED);
	assert(!is_in(p, STATE(PUBLISHED) | STATE(REFUSED)));
	err = advance(p, timeout_ms);
	if (!err && gw_sender_must_report_failing(p))
		err = gw_sender_report_failing(p);
	return err;
}

static int request_scales(struct godwit_publisher *p, uint64_t end)
{
	struct gw_m_pub_read *reading = &p->sender.reading;

	gw_sender_enter(p, GW_SENDER_READING);
	reading->bytes = (uint32_t)gw_min_u64(GW_OLD_BITS_MAX, end - reading->offset);
	return gw_sender_send_message(p, &(struct gw_msg){.type = GW_MSG_pub_read, .u.pub_read = *reading});
}

int gw_sender_fetch(struct godwit_publisher *p, uint64_t offset, uint64_t bytes)
{
	int err = 0;

	assert(gw_sender_phase(p) == GW_PHASE_OPEN);
	assert(!p->sender.caller.is_elsewhere);
	p->sender.reading.offset = offset;
	while (!err && p->sender.reading.offset < offset + bytes)
		err = is_in(p, STATE(OPEN)) ? request_scales(p, offset + bytes) : gw_sender_step(p, -1);
	return err;
}

/* --- The sender's life --- */

void gw_sender_init(struct godwit_publisher *p)
{
	struct gw_sender *s = &p->sender;

	assert(is_in(p, STATE(IDLE)));
	gw_connection_init(&s->connection, &p->address, p->info.secret, p->info.timeout_ms);
	s->writer = (struct gw_batch_writer){.p = s->batch, .send = send_batch, .ctx = p};
}

int gw_sender_connect(struct godwit_publisher *p)
{
	const struct gw_connection *c = &p->sender.connection;

	assert(is_in(p, STATE(IDLE)));
	gw_sender_receive_steps(p);
	if (p->sender.has_stale_connection)
		gw_sender_disconnect(p);
	/* The daemon may have been restarted since the last version. Answers to pings may stand before that news. */
	for (unsigned i = 0; i < STALE_MESSAGES_MAX && c->state == GW_CONNECTION_READY; i++)
		if (receive(p, 0))
			gw_sender_disconnect(p);
	if (c->state == GW_CONNECTION_READY)
		return 0;
	gw_put_progress_begin(p, 0);
	return gw_sender_dial(p);
}

void gw_sender_abort(struct godwit_publisher *p, const char *reason, int is_fault)
{
	struct gw_msg m = {.type = GW_MSG_pub_abort, .u.pub_abort.is_fault = is_fault != 0};
	char clean[401];

	m.u.pub_abort.text = (struct gw_text){clean, gw_utf8_clean(clean, sizeof clean, reason ? reason : "")};
	gw_connection_try_send(&p->sender.connection, &m);
}

/* The base is unmapped so that its memory goes with its daemon. */
static void forget_daemon(struct godwit_publisher *p)
{
	(void)gw_shm_unmap(&p->base);
	p->sender.exchange = (struct gw_sender_exchange){0};
	p->sender.has_stale_connection = 0;
	p->sender.why.text[0] = 0;
}

void gw_sender_disconnect(struct godwit_publisher *p)
{
	assert(!p->sender.caller.is_elsewhere);
	gw_connection_close(&p->sender.connection);
	gw_sender_forget_version(p);
	gw_put_work_stop(p, 0);
	gw_put_close_checkpoint(p);
	forget_daemon(p);
}

void gw_sender_disconnect_in_child(struct godwit_publisher *p)
{
	const int was_in_use = !is_in(p, STATE(IDLE) | STATE(PUBLISHED));

	gw_connection_close_in_child(&p->sender.connection, was_in_use);
	gw_put_work_stop(p, 1);
	/* The child cannot know what the parent's threads were doing to this memory, so it does not even free it. Nor
	 * does it have the pages that were pinned for a GPU. */
	if (was_in_use || p->gpu.finder) {
		p->gpu = (struct gw_put_gpu){0};
		p->share = NULL;
		p->layout = 0;
	}
	if (was_in_use) {
		p->base = (struct gw_shm){0};
		gw_sender_forget_version(p);
	}
	forget_daemon(p);
}
