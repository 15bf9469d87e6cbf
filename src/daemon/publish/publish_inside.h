/* Inside the publisher: publish.c publishes versions, publish_head.c signs heads, publish_begin.c starts from what is on
 * the disk, publish_shorten.c has skips and anchors made. */
#ifndef GW_DAEMON_PUBLISH_INSIDE_H
#define GW_DAEMON_PUBLISH_INSIDE_H

#include "config/precisions.h"
#include "daemon/derive/deriver.h"
#include "daemon/publish/bridge_list.h"
#include "daemon/publish/divergence.h"
#include "daemon/publish/first_anchor.h"
#include "daemon/publish/precisions.h"
#include "daemon/publish/publish.h"
#include "daemon/publish/publish_base.h"
#include "daemon/publish/publish_mirror.h"
#include "daemon/publish/publish_record.h"
#include "daemon/publish/repair.h"
#include "daemon/publish/run_rules.h"
#include "daemon/publish/sources.h"
#include "daemon/publish/takeover.h"

#define NO_VERSION UINT64_MAX

/* A signed record, malloced. */
struct gw_signed_copy {
	uint8_t *p;
	size_t n;
};

/* A publication on its way through the precisions. */
struct gw_fanout {
	int is_active, only_origins, anchor;
	char path[1025], mirror[1025];
	struct gw_publisher *at;
	struct gw_timer timer;
	struct gw_publish_job job; /* It lends the first publisher's base, and gathers the result. */
	void (*done)(void *ctx, const struct gw_publish_result *res);
	void *ctx;
};

struct gw_publisher {
	struct gw_precision precision;
	struct gw_publisher *first, *next; /* of the policy's precisions; `first` is NULL in the first itself */
	struct gw_fanout fanout;
	struct gw_publisher_config cfg;
	char *policy, *dir;
	char slot[GW_POLICY_NAME_MAX + 16];
	struct gw_publish_record rec;
	struct gw_sources sources;
	struct gw_takeover takeover;
	struct gw_run_rules rules;
	struct gw_first_anchor first_anchor; /* while the run lacks it */
	struct gw_bridges bridges;
	struct gw_signed_copy bridge_sources[GW_HEAD_BRIDGES_MAX]; /* the manifests that end in their sources */
	uint64_t sequence;        /* of the last head */
	struct gw_timer renew, idle;
	struct gw_base base;      /* belongs to the task, or to the ranks that hold the publisher */
	struct gw_divergence *divergence;
	struct gw_meter meter;    /* of their work */
	struct task *task;        /* under way */
	int held;                 /* by ranks that put a version */
	int contested;            /* see gw_publisher_is_contested */
	int adapting;             /* an adapter is under way */
	struct gw_diag last_error; /* of the last publication; empty where it went well */
	struct gw_diag lost_version; /* why ranks did not complete a version; empty once a later one is published */
	struct gw_mirror_keeper *mirror;
	struct gw_mirror_keeper *mirror_ahead; /* copies anchors and cumulative patches before a head names them */
	struct gw_workers *ahead_thread;
	_Atomic uint64_t mirror_spared;
	struct gw_workers *uploads; /* one thread for all buckets, so that a slow one holds no worker; NULL until needed */
	atomic_int uploads_stopped;
	uint8_t *head;            /* the last one signed, or NULL */
	size_t head_n;
	int in_doubt;             /* the disk may hold another record than `rec`: */
	struct gw_digest doubtful; /* … with this as the newest */
	struct gw_digest doubtful_anchor; /* that was made beside it, or zero */
	struct gw_deriver *deriver;
	struct gw_repair *repair;
	struct gw_shortcut_way way; /* of newcomers, as it is now */
	uint64_t anchored_ns, given_ns; /* since when the newest anchor is known; and had left as a whole copy, 0 not yet */
};

/* --- fanout.c --- */
/* Gives the further precisions the newest version from the first one's own bits, or only their first checkpoints. */
int gw_publisher_catch_up(struct gw_publisher *first, int only_origins,
			  void (*done)(void *ctx, const struct gw_publish_result *res), void *ctx);

/* --- publish.c --- */
/* Like gw_publisher_publish, for this precision alone. */
int gw_publisher_publish_one(struct gw_publisher *p, const struct gw_publish_request *req,
			     void (*done)(void *ctx, const struct gw_publish_result *res), void *ctx);
int gw_publisher_record(struct gw_publisher *p, const struct gw_publish_record *r, struct gw_diag *why);
/* A workspace with the shared pool, which nobody watches. */
struct gw_workspace gw_publisher_workspace(const struct gw_publisher *p);
/* The chain to the newest version. */
struct gw_chain gw_publisher_chain(const struct gw_publisher *p);
/* What every publication takes from its publisher. */
void gw_publisher_equip(struct gw_publisher *p, struct gw_publish_job *j);
/* The node hears of a manifest, and of the head that names it. */
void gw_publisher_tell(struct gw_publisher *p, const struct gw_new_object *o);
void gw_publisher_log(const struct gw_publisher *p, const struct gw_log_event *what, uint64_t number,
		      uint64_t object_bytes);
/* The record of an object was refused, perhaps after it had reached the disk. */
void gw_publisher_take_back(struct gw_publisher *p, const struct gw_digest *object);
/* Before another record is written. */
int gw_publisher_end_doubt(struct gw_publisher *p, struct gw_diag *why);
/* How a publication ended, for the log, `seed status` and the node, which makes room. */
void gw_publisher_note(struct gw_publisher *p, const struct gw_publish_result *r, const uint8_t *run, uint64_t version);
/* Ranks have failed to complete a version. `seed status` and `health` show that until a version is published. */
void gw_publisher_note_loss(struct gw_publisher *p, const char *why);
/* Of the timer `idle`. */
void gw_publisher_rest(void *p);

/* --- publish_head.c --- */
/* Signs a head for the record, and gives it to the node and the mirror. */
void gw_publisher_announce(struct gw_publisher *p);
/* Of the timer `renew`. */
void gw_publisher_renew(void *p);

/* --- publish_begin.c --- */
/* What `health` should say about the publisher p may have changed. */
void gw_publisher_changed(void *p);
/* Describes the mirror at a path or s3:// URL, and chooses the threads that write it. The caller frees f->bucket. */
int gw_publisher_open_mirror(struct gw_publisher *p, const char *where, struct gw_mirror_folder *f,
			     struct gw_workers **workers, struct gw_diag *why);

/* --- publish_shorten.c --- */
/* Removes the reverse bridge of the listed bridge from the base, in the background. */
void gw_publisher_remove_reverse_bridge(struct gw_publisher *p);
/* Records that heads list only the newest anchor, and returns whether that has changed anything. */
int gw_publisher_unlist_previous_anchor(struct gw_publisher *p);
/* From time to time: is the newest anchor spread? */
void gw_publisher_retire(struct gw_publisher *p);
/* After every version, and after every skip or anchor: more versions may have come meanwhile. */
void gw_publisher_shorten(struct gw_publisher *p);
/* Describes the anchor, or the cumulative patch, of the newest version. */
struct gw_derivation gw_publisher_derivation(const struct gw_publisher *p, enum gw_manifest_kind kind);
gw_derivation_done gw_publisher_derived;

#endif
