/* What the files of the sender share. Each calls only those above it, and publisher_sender.c calls them all. */
#ifndef GW_LIB_PUBLISHER_SENDER_INSIDE_H
#define GW_LIB_PUBLISHER_SENDER_INSIDE_H

#include <stdio.h>

#include "lib/publisher.h"

enum { RETRY_MS = 100 }; /* between two dials, and between the steps that somebody waits for */

/* Sets of states: */
#define STATE(name) (1u << GW_SENDER_##name)
#define ASKED_STATES (STATE(ASKING) | STATE(LISTING))
#define OPEN_STATES (STATE(OPEN) | STATE(READING) | STATE(RESUMING_OPEN))
#define SENDING_STATES (STATE(SENDING_PLAIN) | STATE(SENDING_CLAIMS) | STATE(SENDING_PROPOSALS) | STATE(SENDING_BODIES))
#define BETWEEN_PASSES (STATE(AWAITING_CORRECTIONS) | STATE(AWAITING_TABLES))
#define AFTER_PASSES (STATE(CONFIRMING) | STATE(DELIVERED))
#define UNDECIDED_STATES (STATE(RESUMING_ENDED) | SENDING_STATES | BETWEEN_PASSES | AFTER_PASSES)
#define BEGINNING_STATES (STATE(ASKING) | STATE(RESUMING_OPEN) | STATE(RESUMING_ENDED))

static inline int is_in(const struct godwit_publisher *p, unsigned states)
{
	return (states >> p->sender.state & 1) != 0;
}

static inline void copy_text(char *out, size_t size, struct gw_text text)
{
	(void)snprintf(out, size, "%.*s", (int)text.n, text.n ? text.p : "");
}

/* --- publisher_sender_state.c --- */

/* Asserts that the state may follow the present one. */
void gw_sender_enter(struct godwit_publisher *p, enum gw_sender_state state);
/* The daemon cannot be reached, or cannot go on with the version, and has not said why. */
int gw_sender_give_up(struct godwit_publisher *p, int cause);
/* A daemon that has died shows when the sender receives. One that does not take a message hangs, and is not awaited. */
int gw_sender_check_sent(struct godwit_publisher *p, int err);
int gw_sender_send_message(struct godwit_publisher *p, const struct gw_msg *m);
/* Returns 0 if the daemon is expected back. */
int gw_sender_lose_connection(struct godwit_publisher *p);
void gw_sender_become_published(struct godwit_publisher *p);
void gw_sender_on_published(struct godwit_publisher *p, const struct gw_m_ctl_published *m);
int gw_sender_on_refusal(struct godwit_publisher *p, const struct gw_m_ctl_reply *m);
/* Drops what is not published, and makes the sender idle. */
void gw_sender_forget_version(struct godwit_publisher *p);

/* --- publisher_sender_begin.c --- */

/* Connects and says hello. */
int gw_sender_dial(struct godwit_publisher *p);
int gw_sender_on_welcome(struct godwit_publisher *p, const struct gw_m_pub_welcome *m);
int gw_sender_on_begun(struct godwit_publisher *p, const struct gw_m_pub_begun *m, int base_fd);
int gw_sender_on_tensors(struct godwit_publisher *p, const struct gw_m_pub_tensors *m);
void gw_sender_begin_first_pass(struct godwit_publisher *p);

/* --- publisher_sender_pings.c --- */

/* No message has come in time. */
int gw_sender_on_silence(struct godwit_publisher *p);
void gw_sender_on_ping(struct godwit_publisher *p, const struct gw_m_pub_ping *m);
/* Call this when the daemon has been sent the whole share. */
int gw_sender_ask_for_confirmation(struct godwit_publisher *p);
int gw_sender_must_urge(const struct godwit_publisher *p);
int gw_sender_urge(struct godwit_publisher *p);
int gw_sender_must_report_failing(const struct godwit_publisher *p);
int gw_sender_report_failing(struct godwit_publisher *p);

#endif
