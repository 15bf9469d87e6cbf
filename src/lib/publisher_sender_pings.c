/* When the sender pings, and with what. The pings of a job's first version tell the daemon how the job runs its ranks,
 * and how this process ends. */
#include "base/num.h"
#include "io/os/clock.h"
#include "lib/publisher_exit.h"
#include "lib/publisher_sender_inside.h"

enum {
	IDLE_PING_MS = 1000, /* while nobody waits for the outcome */
	PING_CONFIRMING = 1, /* the value of the ping that follows the last receipt */
};

static int has_delivered_first_version(const struct godwit_publisher *p)
{
	return p->version.begin.turn == 1 && gw_sender_has_delivered(p);
}

/* Without it, the daemon could take the process of the next step for a restart of this one. */
static int owes_farewell(const struct godwit_publisher *p)
{
	if (p->info.rank != 0 || !has_delivered_first_version(p))
		return 0;
	return !p->version.is_exit_told;
}

/* It shows that a new process for this rank is a restart. */
int gw_sender_must_report_failing(const struct godwit_publisher *p)
{
	if (p->version.begin.turn != 1 || !is_in(p, AFTER_PASSES))
		return 0;
	return gw_put_exit_is_failure() && !p->version.is_exit_told;
}

/* A process that has failed does not wait for the answer. */
int gw_sender_report_failing(struct godwit_publisher *p)
{
	p->version.is_exit_told = 1;
	return gw_sender_send_message(p,
				      &(struct gw_msg){.type = GW_MSG_pub_ping, .u.pub_ping.value = GW_PING_FAILING});
}

/* A program that waits for the other ranks does not run them in turn, so the daemon can take its end for the job's. */
static int must_report_wait(const struct godwit_publisher *p)
{
	if (!has_delivered_first_version(p))
		return 0;
	return p->sender.caller.keeps_waiting && !p->sender.exchange.is_wait_heard;
}

static uint64_t choose_ping_value(const struct godwit_publisher *p)
{
	const int exits_with_success = gw_put_exit_has_begun() && !gw_put_exit_is_failure();

	if (must_report_wait(p))
		return GW_PING_WAITING;
	if (exits_with_success && owes_farewell(p))
		return GW_PING_FAREWELL;
	return 0;
}

int gw_sender_on_silence(struct godwit_publisher *p)
{
	struct gw_connection *c = &p->sender.connection;
	struct gw_m_pub_ping ping = {.value = choose_ping_value(p)};

	if (is_in(p, STATE(IDLE)) && c->state == GW_CONNECTION_READY)
		return 0;
	if (gw_connection_awaits_ping(c))
		return gw_connection_check_silence(c) ? gw_sender_lose_connection(p) : 0;
	if (gw_sender_phase(p) == GW_PHASE_OPEN)
		ping.is_idle = !atomic_exchange(&p->sender.caller.has_put, 0);
	if (gw_clock_mono_ns() < p->awaited.wanted_until_ns)
		ping.awaited = (struct gw_text){"?", 1};
	return gw_sender_check_sent(p, gw_connection_ping(c, &ping));
}

/* The daemon's progress is shown only while the trainer waits for the daemon, and for nothing else. */
static int shows_daemon_progress(const struct godwit_publisher *p)
{
	if (!gw_sender_awaits_answer(p) || is_in(p, SENDING_STATES))
		return 0;
	return !p->sender.caller.is_elsewhere || p->sender.caller.is_waiting;
}

void gw_sender_on_ping(struct godwit_publisher *p, const struct gw_m_pub_ping *m)
{
	/* A ping with the value 0 may have been sent before the last receipt. */
	if (is_in(p, STATE(CONFIRMING)) && m->value)
		gw_sender_enter(p, GW_SENDER_DELIVERED);
	if (is_in(p, STATE(DELIVERED))) {
		p->version.has_all_ranks |= m->has_all_ranks;
		p->version.is_exit_told |= m->value == GW_PING_FAREWELL;
		p->sender.exchange.is_wait_heard |= m->value == GW_PING_WAITING;
	}
	gw_put_progress_awaited(p, m->awaited);
	if (shows_daemon_progress(p))
		gw_put_progress_heard(p, m);
}

/* The daemon reads messages in order, so its answer to this ping confirms the whole share. */
int gw_sender_ask_for_confirmation(struct godwit_publisher *p)
{
	gw_sender_enter(p, GW_SENDER_CONFIRMING);
	return gw_sender_send_message(p,
				      &(struct gw_msg){.type = GW_MSG_pub_ping, .u.pub_ping.value = PING_CONFIRMING});
}

/* The daemon answers an urgent rank's pass without waiting for the other ranks. */
int gw_sender_must_urge(const struct godwit_publisher *p)
{
	if (!is_in(p, BETWEEN_PASSES) || p->sender.exchange.has_urged)
		return 0;
	/* The trainer waits in the end of the version, and may run the next rank only after that. */
	if (!p->version.begin.is_background)
		return 1;
	return gw_put_exit_has_begun() || p->sender.caller.has_left;
}

int gw_sender_urge(struct godwit_publisher *p)
{
	p->sender.exchange.has_urged = 1;
	return gw_sender_send_message(p, &(struct gw_msg){.type = GW_MSG_pub_ping, .u.pub_ping.is_urgent = 1});
}

/* --- What the watcher asks --- */

int gw_sender_next_step_ms(const struct godwit_publisher *p)
{
	const int is_open = gw_sender_phase(p) == GW_PHASE_OPEN;
	const int is_alone = p->address.is_local && p->info.ranks == 1;

	if (is_in(p, SENDING_STATES) || gw_sender_must_urge(p))
		return 0;
	/* Nobody waits for a rank that is alone, so it dials only after the end. */
	if (p->sender.connection.state == GW_CONNECTION_AWAY)
		return is_open && is_alone ? -1 : RETRY_MS;
	/* The daemon must hear of a rank's puts well within the timeout. */
	if (is_open)
		return (int)gw_min_u64(IDLE_PING_MS / 2, p->info.timeout_ms / 4 + 1);
	/* A ping may soon have to carry a farewell, or news of a wait. */
	if (has_delivered_first_version(p))
		return RETRY_MS;
	return p->sender.caller.is_waiting ? RETRY_MS : IDLE_PING_MS;
}

int gw_sender_holds_exit(const struct godwit_publisher *p)
{
	if (!is_in(p, UNDECIDED_STATES))
		return 0;
	if (!gw_sender_has_delivered(p))
		return 1;
	/* The last rank to leave waits for the outcome, so that a job's versions are published when it has ended. */
	if (p->version.has_all_ranks || p->info.ranks == 1)
		return 1;
	return owes_farewell(p);
}
