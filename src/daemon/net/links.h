/*
 * The node's links over the sockets: CONNECT, DISCONNECT and SEND out; messages, LINK_UP and LINK_DOWN in. What
 * comes in is known by the CURVE key of its connection; a key that no member record binds never gets this far.
 */
#ifndef GW_DAEMON_LINKS_H
#define GW_DAEMON_LINKS_H

#include "base/err.h"
#include "trust/notices.h"
#include "wire/step.h"

struct gw_env;
struct gw_identity;
struct gw_links;
struct gw_members;
struct gw_objects;
struct gw_parcel;
struct gw_peers;
struct gw_peers_counts;
struct gw_relay_counts;

/* Binds the sockets of the configuration. */
int gw_links_new(struct gw_links **out, const struct gw_env *env, const struct gw_identity *identity,
		 struct gw_members *members, struct gw_diag *why);
/* Turns the loop until its workers are done: so before anything on the loop is freed. */
void gw_links_stop(struct gw_links *l);
void gw_links_free(struct gw_links *l);
void gw_links_counts(struct gw_links *l, struct gw_peers_counts *out);
/* All zero unless this host is a relay. */
const struct gw_relay_counts *gw_links_relay_counts(const struct gw_links *l);

/* A member record that verified: its CURVE key is admitted, its addresses are remembered. Called before the node
 * hears of it, and for every record given to it at its start. */
void gw_links_admit(struct gw_links *n, const struct gw_member *m);
/* Verifies another member's record that came through a join socket, admits the member and tells the node. */
int gw_links_learn(struct gw_links *l, struct gw_bytes record, struct gw_member *m);
/* Shuts out those whom the notices put out, and tells the node. */
void gw_links_review(struct gw_links *n);
/* What the membership of a host, or of this one, rests on; 0 where it is not known. */
int gw_links_standing(const struct gw_links *n, const uint8_t identity[32], struct gw_standing *out);
/* Shuts out the members whose records have expired. From time to time. */
void gw_links_expire(struct gw_links *n);

/* For tunnels, which share the bulk port with the links. */
struct gw_peers *gw_links_peers(struct gw_links *l);
/* The route to the member's bulk socket, which is empty if it cannot be dialled from here. NULL if it is not admitted. */
const char *gw_links_bulk_address(const struct gw_links *l, const uint8_t identity[32]);
/* `expelled` is called with the CURVE key of each member that is shut out. */
void gw_links_on_expel(struct gw_links *l, void (*expelled)(void *ctx, const uint8_t key[32]), void *ctx);

void gw_links_connect(struct gw_links *n, gw_host host);
void gw_links_disconnect(struct gw_links *n, gw_host host);
/* Dropped quietly when there is no link. */
void gw_links_send(struct gw_links *n, gw_host host, const struct gw_msg *msg, int bulk);
/* Says where blocks go. It is called once, before the loop runs. */
void gw_links_set_objects(struct gw_links *l, struct gw_objects *objects);
/* Queues a block for the host's direct lanes (gw_peers_post). */
int gw_links_post_block(struct gw_links *l, gw_host host, struct gw_parcel *parcel);
/* The frame of a block message, malloced, which is the links' where this returns 0; GW_EUNREACH where there is no link, GW_EAGAIN where
 * its queue is full. */
int gw_links_give_block(struct gw_links *l, gw_host host, uint8_t *frame, size_t n);

#endif
