/* Inside a publisher: publisher.c has the calls of godwit.h, publisher_link.c the connection, publisher_put.c tensors,
 * publisher_project.c masters, publisher_rename.c experts and other names, publisher_work.c threads, and
 * publisher_resend.c sending a version in the background, again if its daemon dies. */
#ifndef GW_LIB_PUBLISHER_H
#define GW_LIB_PUBLISHER_H

#include <pthread.h>
#include <stdatomic.h>
#include <sys/types.h>

#include "base/arena.h"
#include "io/os/process/bar.h"
#include "io/os/sockets/channel.h"
#include "io/os/sockets/memfd.h"
#include "lib/godwit.h"
#include "lib/publisher_identity.h"
#include "patch/assemble/share.h"
#include "patch/disk/proof.h"
#include "weights/quantise.h"

enum { GW_PUT_FURTHER_MAX = 7 };

enum gw_put_state {
	GW_PUT_IDLE,
	GW_PUT_OPEN,
	/* waiting for an answer: */
	GW_PUT_HELLO,
	GW_PUT_BEGIN,
	GW_PUT_LIST,
	GW_PUT_READ,
	GW_PUT_PAUSED, /* between two passes */
	GW_PUT_END,
	GW_PUT_AWAY,	 /* There is no connection, and the daemon is expected back. */
	GW_PUT_ANSWERED, /* The version is published, and the caller has yet to be told. */
};

/* How far the caller is with a version. After a restart of the daemon, the connection has to catch up with that. */
enum gw_put_stage { GW_STAGE_NONE, GW_STAGE_ASKED, GW_STAGE_FILLING, GW_STAGE_ENDED };

/* All that is needed to send the version at hand again (proto/PUBLISH.md, "When the daemon dies"). */
struct gw_put_version {
	enum gw_put_stage stage;
	struct gw_m_pub_begin begin;
	uint8_t base_manifest[32];
	enum gw_batch_pass pass; /* on this connection */
	int may_be_published; /* A daemon has been sent the last receipt. */
	int is_shared, is_restoring; /* as in pub_begun */
	struct gw_share_repair repair;
	int is_refused;	      /* by the daemon */
	int has_urged;	      /* on this connection */
	int is_dismissed; /* The daemon has heard how this process exits. */
	int is_wait_known;    /* The daemon has answered GW_PING_WAITING. */
	int is_received;      /* This daemon has confirmed that it has the whole share, */
	int has_all_ranks;    /* and that the others had ended the version too. */
	uint64_t instance;    /* of the daemon that has last begun it */
	int is_ignored;	      /* The caller has aborted after the end, and is not told the outcome. */
	unsigned losses;      /* of connections on which it was begun */
	struct gw_m_ctl_published answer; /* or its preview */
	char note[256];
};

/* A thread that looks after the connection while a version is open. Once that is ended, it encodes and sends it, and runs
 * until the answer. It changes nothing that the accessors of godwit.h read. */
struct gw_put_watcher {
	uint64_t ping; /* the value of its pings */
	atomic_int has_waited, keeps_waiting; /* The caller has waited for the outcome: at all, and again or without a limit. */
	pthread_t thread;
	int is_running, stop_fd, done_fd;
	int sent_fd; /* It is signalled when the daemon has the share, or the thread is done. */
	struct gw_diag why;
	atomic_int err, must_stop, is_awaited, is_reported;
	atomic_int is_sending; /* It counts among those that the process waits for at its exit. */
	atomic_int is_last;    /* The thread and godwit_publisher_free both set it. Whichever comes second frees the publisher. */
};

struct gw_put_tensor {
	struct gw_tensor is;
	struct godwit_part shown;
	uint8_t axis; /* along which it is tiled */
	/* of the global scale or the shape of a projected weight */
	uint64_t turn;		  /* in which it was put */
	float peak;		  /* that it was made from then */
	float global, served;	  /* what it became then, and what it was before, or 0 */
	struct gw_put_held *held; /* masters that wait for those fused with them */
};

/* A part as the checkpoint stores it, and its previous version. */
struct gw_put_target {
	uint32_t tensor;
	uint64_t bytes;
	const uint8_t *bits;
	gw_share_rounding *round; /* or NULL */
	struct gw_copy *copy;
};

/* What one thread does at a time. */
struct gw_put_band {
	struct gw_put_target values, scales;
	struct gw_matrix masters; /* If `p` is NULL, nothing is quantised and there are no scales. */
};

/* What the quantising of one version goes by, and what it shows. */
struct gw_put_served {
	uint32_t rules;
	char path[1025]; /* of the run's checkpoint, on the daemon's host */
	struct gw_checkpoint *checkpoint; /* It is opened when it is first needed. */
	int is_unreadable, is_unchecked;
	struct gw_findings findings;
};

struct gw_put_progress {
	int enabled, partial;
	uint64_t began_ns;                  /* of the connection or the version */
	uint64_t put_bytes, expected_bytes; /* of this rank in this version; 0 expected means unknown */
	uint64_t previous_bytes;            /* that it put in the last version that was not partial */
	struct gw_bar bar;
};

struct godwit_publisher {
	struct godwit_publisher_info info; /* no text is NULL */
	struct gw_checkpoint_proof proof;
	struct gw_arena texts;
	pid_t pid;
	int local, welcomed;
	int daemon_rewinds; /* The daemon is new enough for GODWIT_REWIND. */
	int daemon_knows_tokens;
	int was_shared, was_background; /* the last version; any version */
	int may_have_rewound; /* A version with that flag was ended without an answer, so the run's ID is not known. */
	unsigned flags; /* of the version at hand */
	struct gw_diag why;
	struct gw_diag ambiguous; /* not empty if several daemons could be meant; then none is used */
	/* Each further precision has a publisher of its own, which gets the same calls. */
	struct godwit_publisher *further[GW_PUT_FURTHER_MAX + 1]; /* ends with NULL */
	char unbegun[521]; /* those that pub_begun has listed, until they have begun the version too */
	int must_begin_further;
	/* the connection */
	struct gw_channel *channel; /* NULL: none */
	_Atomic enum gw_put_state state;
	uint64_t pinged_ns; /* 0: no ping is out */
	uint64_t made_ns;   /* when the publisher was made */
	struct gw_put_identity identity;
	atomic_int has_put; /* since the last ping */
	struct gw_m_pub_read reading;
	uint64_t instance;  /* of the daemon that has last welcomed this rank */
	uint64_t lost_ns;   /* since when the daemon is expected back, or 0 */
	int lost_err;
	int is_broken; /* Nothing can be sent, but answers may be left to read. */
	struct gw_put_watcher watcher;
	struct gw_shm ring;
	struct gw_batch_writer writer;
	uint8_t batch[GW_BATCH_MAX]; /* the writer's */
	uint64_t sent, taken;	     /* batches of this version */
	/* the base */
	uint64_t base_id, layout, newest;
	struct gw_shm base; /* to compare with, or to keep scales; on another host, private memory for those */
	struct gw_share *share;
	struct gw_arena list;
	struct gw_put_tensor *tensors;
	uint32_t count, listed;
	/* versions */
	struct gw_put_version version;
	uint64_t turn;
	uint8_t manifest[32]; /* that this rank has published last */
	struct godwit_published result;
	char note[1024];
	struct gw_put_progress progress;
	/* projection */
	const struct gw_format *format; /* of the weight that is being put */
	struct gw_put_served served;
	struct gw_put_held *held;	/* all that wait, in a list */
	struct gw_wr spare_copy;	/* of one that has gone, since new pages would cost more than the copying */
	struct gw_put_work *work;
};

/* The watcher has its own error text, because the caller may be putting meanwhile. */
static inline struct gw_diag *gw_put_link_why(struct godwit_publisher *p)
{
	return p->watcher.is_running ? &p->watcher.why : &p->why;
}

/* Whether the base is the version that this rank has published last. */
static inline int gw_put_follows_own_version(const struct godwit_publisher *p)
{
	return !memcmp(p->version.base_manifest, p->manifest, sizeof p->manifest);
}

/* --- publisher.c --- */
void gw_put_send_abort(struct godwit_publisher *p, const char *reason, int is_fault);

/* --- publisher_link.c --- */
int gw_put_connect(struct godwit_publisher *p);
void gw_put_disconnect(struct godwit_publisher *p);
/* Fails if the daemon would ignore GODWIT_REWIND. */
int gw_put_check_rewind(struct godwit_publisher *p);
int gw_put_send(struct godwit_publisher *p, const struct gw_msg *m);
/* Hears the daemon once; 0 also where it said nothing in that time, or within a second. */
int gw_put_hear(struct godwit_publisher *p, int timeout_ms);
/* Sends the version's pub_begin. */
int gw_put_begin(struct godwit_publisher *p);
/* The `send` of the publisher's writer. GW_EAGAIN if the connection is lost or the watcher must stop. */
int gw_put_send_batch(void *publisher, struct gw_batch_writer *w);
/* Call this when the last receipt is sent. */
int gw_put_await_outcome(struct godwit_publisher *p);
/* Copies those bytes of the daemon's base into p->base. */
int gw_put_fetch(struct godwit_publisher *p, uint64_t offset, uint64_t bytes);
/* Makes the answer that has come the publisher's result. */
void gw_put_take_answer(struct godwit_publisher *p);

/* --- publisher_resend.c --- */
/* Sends the next pass of an ended version if that is due, and is otherwise gw_put_hear. */
int gw_put_step(struct godwit_publisher *p, int timeout_ms);
/* Has the watcher tell the daemon that this rank is still putting, and returns the error that it has met. */
int gw_put_keep_alive(struct godwit_publisher *p);
void gw_put_forget_version(struct godwit_publisher *p);
/* The connection has failed, or could not be made. Returns whether to wait for the daemon. */
int gw_put_expects_daemon(struct godwit_publisher *p, int err);
/* Starts the watcher if a version is open or ended. */
void gw_put_watch(struct godwit_publisher *p);
/* Returns whether the watcher is still busy with an ended version after that time (-1: no limit). `fd` is its done_fd or
 * its sent_fd. */
int gw_put_is_busy(struct godwit_publisher *p, int fd, int timeout_ms);
/* Returns whether the watcher is still busy with an ended version. It then frees the publisher when it is done. */
int gw_put_leave_to_watcher(struct godwit_publisher *p);
/* Stops it, and returns the error that it has met. */
int gw_put_unwatch(struct godwit_publisher *p);

/* --- publisher_put.c --- */
int gw_put_take_base(struct godwit_publisher *p, const struct gw_m_pub_begun *m, int fd);
int gw_put_take_tensors(struct godwit_publisher *p, const struct gw_m_pub_tensors *m);
void gw_put_forget_base(struct godwit_publisher *p);
/* The tensor of the checkpoint, or NULL. */
struct gw_put_tensor *gw_put_find(const struct godwit_publisher *p, const char *name);
/* How many equal slices along that axis cut no tile. */
uint32_t gw_put_slices(const struct gw_put_tensor *t, unsigned axis);
/* Checks a part that is as the checkpoint stores it. One part of the caller's may become several of these. */
int gw_put_locate(struct godwit_publisher *p, const struct godwit_part *part, struct gw_put_target *out);
/* Refuses a part that has another dtype or shape than `is`. */
int gw_put_misfit(struct godwit_publisher *p, const struct godwit_part *is, const struct godwit_part *part);
/* With keep_scales: makes sure that p->base has a slice of those scales, or with NULL all of them. */
int gw_put_read_old(struct godwit_publisher *p, const struct gw_put_tensor *t, const uint64_t *start, const uint64_t *shape);
/* Queues such a part. */
int gw_put_stored(struct godwit_publisher *p, const struct godwit_part *part);

/* --- publisher_work.c --- */
int gw_put_work_new(struct godwit_publisher *p);
/* Drops the queue and ends the threads, which a child of fork does not have. */
void gw_put_work_stop(struct godwit_publisher *p, int is_child);
void gw_put_work_free(struct godwit_publisher *p);
/* Its threads start when they are needed. */
struct gw_pool *gw_put_pool(struct godwit_publisher *p);
/* The band's bits must last until the bands are finished. */
int gw_put_queue(struct godwit_publisher *p, const struct gw_put_band *band);
int gw_put_finish_bands(struct godwit_publisher *p);
/* Like gw_quantise_peak, on all threads. They also copy the masters, unless `copy` is NULL. */
float gw_put_peak(struct godwit_publisher *p, const struct gw_matrix *m, float least, uint8_t *copy);

/* --- publisher_progress.c --- */
void gw_put_progress_begin(struct godwit_publisher *p, int partial);
/* This rank has put that many more bytes, as the checkpoint stores them. */
void gw_put_progress_add(struct godwit_publisher *p, uint64_t bytes);
/* The daemon has answered a ping. */
void gw_put_progress_heard(struct godwit_publisher *p, const struct gw_m_pub_ping *m);

/* --- publisher_project.c --- */
int gw_put_choose_format(struct godwit_publisher *p);
/* GW_EINVAL where the format quantises and the base has none of its scales: masters would go out as they are. */
int gw_put_check_format(struct godwit_publisher *p);
/* Masters, or a part as it is stored. */
int gw_put_projected(struct godwit_publisher *p, const struct godwit_part *part);
/* Whether masters of that name would be quantised. */
int gw_put_is_quantised(struct godwit_publisher *p, const char *name);
/* Fills in how the masters of a quantised weight may be sliced. p->format must be its format. */
void gw_put_describe(struct godwit_publisher *p, const char *name, struct godwit_slicing *out);
/* Afterwards nothing refers to the bits that were put. */
int gw_put_release_bits(struct godwit_publisher *p);
/* Ends the putting. It is an error if masters still wait for those fused with them. */
int gw_put_drop_held(struct godwit_publisher *p, struct gw_diag *why);

/* --- publisher_served.c --- */
void gw_put_take_rules(struct godwit_publisher *p, const struct gw_m_pub_begun *m);
/* Returns the rank's copy of the part, or else the byte at `offset` in the whole tensor, or NULL. They are of the
 * previous version, unless `wants_origin` is set and the run's first checkpoint can be read. */
const uint8_t *gw_put_served_bits(struct godwit_publisher *p, const struct gw_put_target *part, uint64_t offset,
				  int wants_origin, int *is_copy);
void gw_put_close_checkpoint(struct godwit_publisher *p);
/* Puts any warning before the publisher's note. */
void gw_put_note_findings(struct godwit_publisher *p);

/* --- publisher_rename.c --- */
/* A part as the trainer holds it. */
int gw_put_renamed(struct godwit_publisher *p, const struct godwit_part *part);

#endif
