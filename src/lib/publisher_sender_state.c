/* The sender's transitions, and the ways in which a version ends: it is published, refused, or loses its daemon. */
#include <assert.h>
#include <stdio.h>
#include <string.h>

#include "lib/publisher_sender_inside.h"

enum { LOSSES_MAX = 8 }; /* The version itself may be what ends the daemon. */

/* --- States --- */

/* The states from which each one can be entered. */
static const unsigned predecessors[GW_SENDER_STATES] = {
	[GW_SENDER_IDLE] = ~0u,
	[GW_SENDER_ASKING] = STATE(IDLE) | ASKED_STATES,
	[GW_SENDER_LISTING] = ASKED_STATES,
	[GW_SENDER_OPEN] = ASKED_STATES | STATE(READING) | STATE(RESUMING_OPEN),
	[GW_SENDER_READING] = STATE(OPEN),
	[GW_SENDER_RESUMING_OPEN] = OPEN_STATES,
	[GW_SENDER_RESUMING_ENDED] = STATE(RESUMING_OPEN) | UNDECIDED_STATES,
	[GW_SENDER_SENDING_PLAIN] = STATE(OPEN) | STATE(RESUMING_ENDED),
	[GW_SENDER_SENDING_CLAIMS] = STATE(OPEN) | STATE(RESUMING_ENDED),
	[GW_SENDER_AWAITING_CORRECTIONS] = STATE(SENDING_CLAIMS),
	[GW_SENDER_SENDING_PROPOSALS] = STATE(AWAITING_CORRECTIONS),
	[GW_SENDER_AWAITING_TABLES] = STATE(SENDING_PROPOSALS),
	[GW_SENDER_SENDING_BODIES] = STATE(AWAITING_TABLES),
	[GW_SENDER_CONFIRMING] = STATE(SENDING_PLAIN) | STATE(SENDING_BODIES) | STATE(RESUMING_ENDED),
	[GW_SENDER_DELIVERED] = STATE(CONFIRMING),
	[GW_SENDER_PUBLISHED] = AFTER_PASSES | STATE(RESUMING_ENDED),
	[GW_SENDER_REFUSED] = UNDECIDED_STATES,
};

void gw_sender_enter(struct godwit_publisher *p, enum gw_sender_state state)
{
	assert(is_in(p, predecessors[state]));
	p->sender.state = state;
}

enum gw_sender_phase gw_sender_phase(const struct godwit_publisher *p)
{
	if (is_in(p, STATE(IDLE)))
		return GW_PHASE_NONE;
	if (is_in(p, ASKED_STATES))
		return GW_PHASE_ASKED;
	return is_in(p, OPEN_STATES) ? GW_PHASE_OPEN : GW_PHASE_ENDED;
}

int gw_sender_awaits_answer(const struct godwit_publisher *p)
{
	const enum gw_connection_state connection = p->sender.connection.state;

	if (is_in(p, STATE(IDLE)))
		return connection == GW_CONNECTION_GREETING || connection == GW_CONNECTION_AWAY;
	return is_in(p, ASKED_STATES | UNDECIDED_STATES);
}

int gw_sender_has_delivered(const struct godwit_publisher *p)
{
	return is_in(p, STATE(DELIVERED) | STATE(PUBLISHED));
}

/* --- Errors --- */

const char *gw_sender_error_text(const struct godwit_publisher *p, int err)
{
	return p->sender.why.text[0] ? p->sender.why.text : gw_err_text(err);
}

int gw_sender_report(struct godwit_publisher *p, int err)
{
	return err ? gw_diag_set(&p->why, err, "%s", gw_sender_error_text(p, err)) : 0;
}

int gw_sender_give_up(struct godwit_publisher *p, int cause)
{
	struct gw_diag remedy = {0};

	if (p->version.may_be_published)
		return gw_diag_set(&p->sender.why, GW_EDOUBT,
				   "the daemon did not confirm that version %llu was published (%s); publish it again "
				   "with the same number",
				   (unsigned long long)p->result.version, gw_err_text(cause));
	/* The address was right if this version has had a connection. The watcher dials only after such a loss. */
	if (p->sender.connection.state == GW_CONNECTION_GREETING && !p->version.losses)
		gw_put_address_remedy(&p->address, cause, &remedy);
	return gw_diag_set(&p->sender.why, GW_EUNREACH, "cannot communicate with the daemon at %s: %s%s%s",
			   p->info.daemon, gw_err_text(cause), remedy.text[0] ? "; " : "", remedy.text);
}

int gw_sender_check_sent(struct godwit_publisher *p, int err)
{
	return err == GW_EUNREACH ? gw_sender_give_up(p, p->sender.connection.cause) : err;
}

int gw_sender_send_message(struct godwit_publisher *p, const struct gw_msg *m)
{
	return gw_sender_check_sent(p, gw_connection_send(&p->sender.connection, m));
}

static void fall_back_to_begin(struct godwit_publisher *p)
{
	switch (gw_sender_phase(p)) {
	case GW_PHASE_NONE:
		break;
	case GW_PHASE_ASKED:
		gw_sender_enter(p, GW_SENDER_ASKING);
		break;
	case GW_PHASE_OPEN:
		gw_sender_enter(p, GW_SENDER_RESUMING_OPEN);
		break;
	case GW_PHASE_ENDED:
		gw_sender_enter(p, GW_SENDER_RESUMING_ENDED);
		break;
	}
}

int gw_sender_lose_connection(struct godwit_publisher *p)
{
	struct gw_connection *c = &p->sender.connection;
	struct gw_sender_version *v = &p->version;
	const int is_open = gw_sender_phase(p) == GW_PHASE_OPEN;

	if (gw_connection_note_failure(c) && !is_in(p, STATE(IDLE)))
		v->losses++;
	/* A rank that is still putting does not need the daemon yet, and others may wait for it in a collective. */
	if (is_open && p->sender.caller.is_elsewhere)
		gw_connection_renew_patience(c);
	if (v->losses > LOSSES_MAX || !gw_connection_expects_return(c))
		return gw_sender_give_up(p, v->losses ? c->away_cause : c->cause);
	gw_connection_await_return(c);
	/* The next daemon needs the base's memory, but puts still compare with it. */
	if (!is_open)
		(void)gw_shm_unmap(&p->base);
	p->sender.exchange = (struct gw_sender_exchange){0};
	fall_back_to_begin(p);
	return 0;
}

/* --- The outcome --- */

/* The threads last for one version, so that a trainer may fork between two. */
void gw_sender_become_published(struct godwit_publisher *p)
{
	gw_share_end(p->share, 1, p->version.begin.partial);
	gw_put_work_stop(p, 0);
	gw_sender_enter(p, GW_SENDER_PUBLISHED);
}

void gw_sender_on_published(struct godwit_publisher *p, const struct gw_m_ctl_published *m)
{
	p->version.answer = *m;
	copy_text(p->version.note, sizeof p->version.note, m->note);
	if (!m->is_preview)
		gw_sender_become_published(p);
}

int gw_sender_on_refusal(struct godwit_publisher *p, const struct gw_m_ctl_reply *m)
{
	const int is_error_code = m->err < 0 && m->err > -1000;

	if (gw_sender_phase(p) == GW_PHASE_ENDED)
		gw_sender_enter(p, GW_SENDER_REFUSED);
	return gw_diag_set(&p->sender.why, is_error_code ? (int)m->err : GW_EIO, "%.*s", (int)m->text.n,
			   m->text.n ? m->text.p : "");
}

void gw_sender_forget_version(struct godwit_publisher *p)
{
	if (p->share)
		gw_share_end(p->share, 0, 0);
	p->version = (struct gw_sender_version){0};
	gw_sender_enter(p, GW_SENDER_IDLE);
}

/* A single dense step may be a resume from other weights, so it takes several in a row. */
static void note_density(struct godwit_publisher *p)
{
	enum { DENSE_SHARE = 15, DENSE_STEPS = 3 };
	const struct godwit_published *r = &p->result;
	const size_t n = strlen(p->note);

	if (p->info.rank || p->version.begin.is_further || r->already || p->dense_steps == DENSE_STEPS)
		return;
	p->dense_steps = r->changed > r->elements / DENSE_SHARE ? p->dense_steps + 1 : 0;
	if (p->dense_steps == DENSE_STEPS)
		(void)snprintf(p->note + n, sizeof p->note - n,
			       "%sthese steps change %.0f %% of the weights, where 1 %% is usual, so patches are large "
			       "and slow; "
			       "stochastic rounding or a high learning rate causes that",
			       n ? "; " : "", 100.0 * (double)r->changed / (double)r->elements);
}

void gw_sender_take_result(struct godwit_publisher *p)
{
	const struct gw_m_ctl_published *m = &p->version.answer;

	assert(is_in(p, STATE(PUBLISHED)));
	memcpy(p->result.run, m->run, sizeof m->run);
	p->result.changed = m->changed;
	p->result.elements = m->elements;
	p->result.patch_bytes = m->patch_bytes;
	p->result.already = m->already;
	p->newest = m->version;
	p->sender.may_have_rewound = 0;
	memcpy(p->note, p->version.note, sizeof p->version.note);
	gw_put_note_findings(p);
	note_density(p);
	if (!m->already)
		memcpy(p->manifest, m->manifest, sizeof p->manifest);
	else if (!m->changed)
		memcpy(p->manifest, p->version.base_manifest, sizeof p->manifest);
	else /* A further precision has kept its own bits, so the rank's copies are only a guess. */
		memset(p->manifest, 0, sizeof p->manifest);
	gw_sender_forget_version(p);
}
