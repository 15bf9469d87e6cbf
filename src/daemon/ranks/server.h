/* The objects of the server, and what its files offer each other, in the order of the README. */
#ifndef GW_DAEMON_RANKS_SERVER_H
#define GW_DAEMON_RANKS_SERVER_H

#include <pthread.h>

#include "base/stall.h"
#include "daemon/publish/publish_driver.h"
#include "daemon/publish/publish_inside.h"
#include "daemon/ranks/trainers.h"
#include "io/os/sockets/channel.h"
#include "io/os/sockets/memfd.h"

struct gw_checkpoint_check;

/* How the intake takes a rank's batch. */
enum gw_intake_way {
	GW_INTAKE_IN_TURN,   /* Changes go through the assembly's one queue. */
	GW_INTAKE_PROPOSALS, /* The thread pool takes this batch. The next one may have changes. */
	GW_INTAKE_STREAM,    /* The thread pool takes claims or bodies, and reads on. */
};

/* Only an event of its own closes a connection that has said hello, so it outlives every action that names it. */
struct gw_rank_connection {
	struct gw_rank rank; /* the machine's */
	struct gw_rank_connection *next;
	struct gw_trainers *server;
	struct gw_version_driver *driver; /* of its policy; NULL unless the machine knows the rank */
	int is_local;
	int is_turned_away;   /* Its hello was not acceptable. */
	uint64_t deadline_ns; /* for its hello, for its next ping while it is held, or for its process after it is
				 closed */

	struct gw_channel *channel; /* NULL once it is closed */
	pthread_mutex_t sending;    /* The intake answers batches while the loop may refuse the rank. */
	struct gw_watch *watch;
	int is_held;   /* Its messages are not read until the version's work is done. */
	int is_queued; /* The intake reads them. */

	int pidfd; /* of its process, or -1 */
	struct gw_watch *process_watch;
	int has_process_ended;

	char keep[1025]; /* as in its hello, with the next */
	uint64_t job;
	int has_arrived;		   /* The pool has been told of this rank 0. */
	struct gw_checkpoint_check *check; /* while it is CHECKING */
	char note[256];			   /* for its welcome */
	struct gw_usage begun;		   /* when its pub_begin arrived */
	int awaits_release;		   /* This rank 0 publishes in the background, and is still putting. */
	struct {
		int is_wanted;
		uint64_t after; /* the serial of the last step record that it has been sent */
		unsigned unconfirmed;
	} steps;

	struct gw_shm ring;
	struct gw_bytes batch;		/* that is to be taken next */
	uint64_t batches, pass_batches; /* in this version, and in this pass */
	struct {
		enum gw_intake_way way;
		unsigned taken;
		int take_err, read_err;
		struct gw_diag why;    /* of take_err */
		struct gw_msg message; /* that the pool has read, unless read_err is set */
	} intake;
};

/* What the daemon keeps for the machine's version in one precision. */
struct gw_version_driver {
	struct gw_job job;
	struct gw_trainers *server;
	struct gw_publisher *publisher;
	const struct gw_rank_version *version;

	/* While work runs, these belong to it. */
	struct {
		struct gw_version_work work;
		struct gw_m_pub_begin begin;
		uint64_t number;
		uint32_t ranks;
		int is_restoring, is_collecting;
	} order;
	struct gw_publish_job newest; /* It has the base, and the work's error text. */
	struct gw_assembly *assembly;
	char keep[1025];	       /* of rank 0 */
	char remark[256];	       /* about the tensors that nobody put */
	uint32_t lost_first, lost_end; /* as in pub_begun */
	struct gw_wr models;	       /* for pub_proceed */
	int is_store_damaged;

	uint64_t trial;						  /* of all receipts */
	atomic_int spoilt;					  /* The intake has refused a batch. */
	uint64_t taken_batches[GW_PUT_RANKS_MAX][GW_PASS_BODIES]; /* by rank, of the first two passes */
	struct gw_publish_result result;			  /* of the last seal */
	struct gw_stall stall; /* of the policy's publications, also those of directories */
};

struct gw_ranks_listener {
	struct gw_socket_file *file;
	struct gw_trainers *server;
	struct gw_watch *watch;
	int fd;
};

enum { GW_RANK_CONNECTIONS_MAX = 2 * GW_PUT_RANKS_MAX };

struct gw_trainers {
	struct gw_job intake_job; /* for the first `in_intake` connections of the queue */
	const struct gw_env *env;
	const struct gw_publishers *publishers;
	uint64_t instance; /* as in pub_welcome */
	int is_stopping;

	char *path;
	struct gw_ranks_listener local, remote;
	struct gw_channel_secret secret;
	struct gw_rank_connection *connections; /* newest first */
	struct gw_timer tick, stall_check;

	struct gw_workers *intake, *work;
	struct gw_rank_connection *queue[GW_RANK_CONNECTIONS_MAX];
	size_t queued, in_intake;
	struct gw_version_driver drivers[GW_PUBLISHERS_MAX]; /* in the order of the publishers */
};

static inline uint64_t gw_trainers_in(const struct gw_trainers *server, uint64_t ms)
{
	return gw_loop_now_ns(server->env->loop) + ms * 1000000;
}

static inline struct gw_rank_connection *gw_connection_of(const struct gw_rank *rank)
{
	return (struct gw_rank_connection *)(void *)rank;
}

static inline const struct gw_rank_place *gw_connection_place(const struct gw_rank_connection *c)
{
	return &c->driver->version->places[c->rank.index];
}

/* --- sending.c --- */
/* Without a message, it sends what is still waiting, and asks for the connection's next event. */
void gw_connection_send(struct gw_rank_connection *c, const struct gw_msg *m, int fd);
void gw_connection_send_refusal(struct gw_rank_connection *c, int err, const char *text);
/* Confirms one more batch. */
void gw_connection_send_taken(struct gw_rank_connection *c);
/* Watches it again. A watch ends with each event, which costs less than removing it for every batch. */
void gw_connection_resume(struct gw_rank_connection *c);
/* Tells the pool, whose pause ends with its job. */
void gw_connection_tell_pool(const struct gw_rank_connection *c, enum gw_job_event event);
/* Steps the machine with an event about this rank. */
void gw_connection_report(struct gw_rank_connection *c, struct gw_publish_event event);

/* --- step_records.c --- */
void gw_connection_begin_steps(struct gw_rank_connection *c, const struct gw_m_pub_hello *hello);
/* Sends the records that have become complete, if the rank wants them. */
void gw_connection_send_steps(struct gw_rank_connection *c);
int gw_connection_confirm_step(struct gw_rank_connection *c);

/* --- version_work.c --- */
/* Does what the driver's `order` says. */
int gw_version_driver_work(struct gw_job *job, unsigned worker);

/* --- checkpoint_check.c --- */
/* Notes what a hello says about the checkpoint, in case the machine asks for a check. */
int gw_checkpoint_check_new(struct gw_rank_connection *c, const struct gw_m_pub_hello *hello);
/* Ends with the event CHECKED. */
void gw_checkpoint_check_start(struct gw_checkpoint_check *check);
/* Goes on with a check for which the workers had no room. */
void gw_checkpoint_check_retry(struct gw_checkpoint_check *check);
/* Its connection is about to be freed. NULL does nothing. */
void gw_checkpoint_check_abandon(struct gw_checkpoint_check *check);

/* --- version_driver.c --- */
void gw_version_driver_init(struct gw_version_driver *driver, struct gw_trainers *server,
			    struct gw_publisher *publisher);
void gw_version_driver_end(struct gw_version_driver *driver);
void gw_version_driver_send_corrections(struct gw_rank_connection *c);

/* --- rank_messages.c --- */
/* Returns the batch's bytes, or none if the message is invalid. */
struct gw_bytes gw_connection_batch(const struct gw_rank_connection *c, const struct gw_m_pub_batch *m);
/* `fd` stays the caller's. An error ends the connection. A batch that the intake must take is left in c->batch. */
int gw_connection_take_message(struct gw_rank_connection *c, const struct gw_msg *m, int fd);

/* --- disconnection.c --- */
void gw_connection_watch_process(struct gw_rank_connection *c, int socket);
/* The connection may be freed at once, or stay in the list without a channel until its process has ended. */
void gw_connection_close(struct gw_rank_connection *c, int err);
/* The machine must not know the rank, or must have stopped. */
void gw_connection_free(struct gw_rank_connection *c);

/* --- intake.c --- */
/* The intake takes c->batch unless that is empty, and may read on. The connection is not watched meanwhile. */
void gw_intake_queue(struct gw_rank_connection *c);
/* Whether the rank's next messages are best read by the intake. */
int gw_intake_wants(const struct gw_rank_connection *c);

/* --- stall_check.c --- */
/* It sets the timer stall_check to run again. */
void gw_trainers_check_stalls(void *server);
enum { GW_RANK_REASON_BYTES = 512 };
/* Gives `awaited` of pub_ping, which is empty unless the rank waits for the daemon. */
void gw_connection_explain_wait(const struct gw_rank_connection *c, char text[GW_RANK_REASON_BYTES]);

#endif
