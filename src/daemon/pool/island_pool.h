/*
 * The pool: one HTTP endpoint for all islands that serve a policy (proto/POOL.md). It is a backend of the HTTP front
 * whose requests go through tunnels to the islands' gates. The prefix is gw_island_pool, because gw_pool has threads.
 */
#ifndef GW_DAEMON_ISLAND_POOL_H
#define GW_DAEMON_ISLAND_POOL_H

#include "config/config.h"
#include "daemon/common/job_events.h"
#include "daemon/tunnel/tunnel_end.h"
#include "report/waits.h"

enum { GW_ISLAND_POOL_TEXT_BYTES = GW_RECORD_ERROR_MAX + 1, GW_ISLAND_POOL_NAMES_BYTES = 16384 };

struct gw_board;
struct gw_env;
struct gw_island_pool;
struct gw_publishers;
struct gw_scrape;

/* Sets *out to NULL without pool.listen. `env` and `publishers` must outlive the pool. */
int gw_island_pool_open(struct gw_island_pool **out, const struct gw_env *env, const struct gw_publishers *publishers,
			struct gw_diag *why);
/* Call this after the publishers have been closed. It accepts NULL. */
void gw_island_pool_free(struct gw_island_pool *pool);

/* Hands a tunnel to the pool, from any thread. */
void gw_island_pool_take_tunnel(struct gw_island_pool *pool, const struct gw_tunnel_end *end);

/* Tells the pool its policy's head. Only the daemon's thread may call this. */
void gw_island_pool_newest(struct gw_island_pool *pool, const uint8_t run[16], uint64_t version);

/* The same for the adapters that the heads of its precisions list. */
void gw_island_pool_follow_adapters(struct gw_island_pool *pool, const struct gw_board *board);
/* The same for the numbers of their latest versions, so that no hold waits for one that was left out. */
void gw_island_pool_follow_versions(struct gw_island_pool *pool, const struct gw_board *board);

/* Returns where the daemon's thread tells the pool of trainers. It accepts NULL. */
struct gw_job_events gw_island_pool_job_events(struct gw_island_pool *pool);

/* Refuses new requests from now on, and returns how many are still being answered. It accepts NULL. */
uint32_t gw_island_pool_drain(struct gw_island_pool *pool);

struct gw_island_pool_counts {
	uint32_t waiting, in_flight, islands, ready_islands;
	int paused;
	uint64_t rollout_bytes, wire_bytes;
};

/* Only the daemon's thread may call this. */
enum gw_trouble gw_island_pool_trouble(struct gw_island_pool *pool, char text[GW_ISLAND_POOL_TEXT_BYTES]);
/* These may be called on any thread. */
void gw_island_pool_counts(struct gw_island_pool *pool, struct gw_island_pool_counts *out);
/* Whether a scaler has started that island. */
int gw_island_pool_is_scaled(struct gw_island_pool *pool, const char *island);
/* Appends the names of the islands that no update waits for, each with a final zero. */
void gw_island_pool_out_of_service(struct gw_island_pool *pool, struct gw_wr *names);
/* Appends the table of islands, as in report/island_rows.h. */
void gw_island_pool_table(struct gw_island_pool *pool, struct gw_wr *table);
/* Requests are to get that version or a later one from now on, as after an update call. Only the daemon's thread may
 * call this. A run that is not the newest is ignored. */
void gw_island_pool_raise_floor(struct gw_island_pool *pool, const uint8_t run[16], uint64_t version);
/* The same for the plain name of an adapter. An empty name is ignored. */
void gw_island_pool_confirm_adapter(struct gw_island_pool *pool, const uint8_t run[16], struct gw_text name,
				    uint64_t version);
/* Appends the waits, as in a health record. */
void gw_island_pool_waits(struct gw_island_pool *pool, struct gw_wr *list);
/* Takes what the connection `who` says that it waits for. Gives the cause and the remedy, or "" if none is known. */
void gw_island_pool_note_command(struct gw_island_pool *pool, uint64_t who, const struct gw_m_ctl_policies *m,
				 char reason[GW_WAIT_SENTENCE_BYTES]);
/* Returns how many islands are wanted. */
uint32_t gw_island_pool_demand(struct gw_island_pool *pool, char reason[GW_ISLAND_POOL_TEXT_BYTES]);
void gw_island_pool_metrics(struct gw_island_pool *pool, struct gw_scrape *s);
/* Lets the policy's publisher see whether rollouts are running. Call it once the publishers are open. */
void gw_island_pool_share_load(struct gw_island_pool *pool);

#endif
