/* Inside a publisher. The README lists the files in the order in which they may call each other. */
#ifndef GW_DAEMON_PUBLISH_INSIDE_H
#define GW_DAEMON_PUBLISH_INSIDE_H

#include "config/precisions.h"
#include "daemon/derive/deriver.h"
#include "daemon/publish/ancestry.h"
#include "daemon/publish/bridge_list.h"
#include "daemon/publish/divergence.h"
#include "daemon/publish/first_anchor.h"
#include "daemon/publish/adapter_log.h"
#include "daemon/publish/precisions.h"
#include "daemon/publish/publish.h"
#include "daemon/publish/publish_base.h"
#include "daemon/publish/publish_mirror.h"
#include "daemon/publish/publish_record.h"
#include "daemon/publish/repair.h"
#include "daemon/publish/rollback.h"
#include "daemon/publish/run_rules.h"
#include "daemon/publish/sources.h"
#include "daemon/publish/owners.h"
#include "daemon/publish/takeover.h"
#include "daemon/publish/unsynced.h"
#include "publish/machine.h"

#define NO_VERSION GW_NO_VERSION

/* A signed record, malloced. */
struct gw_signed_copy {
	uint8_t *p;
	size_t n;
};

/* The objects that only a new record would name. Unused entries are zero. */
struct gw_unrecorded {
	struct gw_digest objects[2];
};

/* Of the last version or adapter, for its step record. Instants are since the epoch. */
struct gw_publisher_handover {
	uint64_t handed_ns;
	uint64_t announced_ns; /* of the last version of the model */
	uint64_t released_ns; /* when a rank 0 that publishes in the background last went on training */
};

struct gw_publisher {
	struct gw_precision precision;
	struct gw_adapter_log adapter_log;
	struct gw_ancestry ancestry;
	struct gw_publisher *first, *next; /* of the policy's precisions; `first` is NULL in the first itself */
	struct gw_publish_driver *driver;         /* The precisions share it, with its machine, */
	const struct gw_publish_machine *machine;
	unsigned lane;                            /* in which this is their number. */
	struct gw_publisher_config cfg;
	char *policy, *dir;
	char slot[GW_POLICY_NAME_MAX + 16];
	struct gw_publish_record rec;
	struct gw_abandoned_version abandoned;
	struct gw_unsynced unsynced;
	int has_saved_manifest;   /* The name of the file that unsynced.c writes is durable. */
	struct gw_sources sources;
	struct gw_takeover takeover;
	struct gw_owners owners;
	struct gw_publisher_handover handover;
	struct gw_run_rules rules;
	struct gw_first_anchor first_anchor; /* while the run lacks it */
	struct gw_bridges bridges;
	struct gw_signed_copy bridge_sources[GW_HEAD_BRIDGES_MAX]; /* the manifests that end in their sources */
	uint64_t sequence;        /* of the last head */
	struct gw_timer renew, idle;
	struct gw_base base;      /* belongs to the publication or the version of ranks that has the policy */
	int is_base_whole;        /* as after its last use, since the loop must not look at it during one */
	struct gw_divergence *divergence;
	struct gw_meter meter;    /* of their work */
	struct gw_diag last_error; /* of the last publication; empty where it went well */
	struct gw_diag lost_version; /* why ranks or the disk lost a version; empty once a later one is published */
	struct gw_diag diverged_adapter; /* why an adapter with NaN was refused, until anything is published */
	struct gw_digest from_ranks; /* the last manifest that came from ranks, unless they have failed since */
	struct gw_digest ranks_proof; /* the slot "last-round" */
	struct gw_mirror_keeper *mirror;
	struct gw_mirror_keeper *mirror_ahead; /* copies anchors and cumulative patches before a head names them */
	struct gw_workers *ahead_thread;
	_Atomic uint64_t mirror_spared;
	struct gw_workers *uploads; /* one thread for all buckets, so that a slow one holds no worker; NULL until needed */
	atomic_int uploads_stopped;
	uint8_t *head;            /* the last one signed, or NULL */
	size_t head_n;
	int in_doubt;             /* the disk may hold another record than `rec`: */
	struct gw_unrecorded doubtful; /* which names these */
	struct gw_deriver *deriver;
	struct gw_repair *repair;
	struct gw_shortcut_way way; /* of newcomers, as it is now */
	uint64_t anchored_ns, given_ns; /* since when the newest anchor is known; and had left as a whole copy, 0 not yet */
};

/* --- publisher.c --- */
/* Whether the run has a version, but no anchor yet. */
int gw_publisher_lacks_anchor(const struct gw_publisher *p);
/* Whether no publication uses the base, or is about to. */
int gw_publisher_is_base_free(const struct gw_publisher *p);
/* The base has just been used, so it stays in memory for a while. */
void gw_publisher_keep_base(struct gw_publisher *p);
/* What `health` should say about the publisher p may have changed. */
void gw_publisher_changed(void *p);
void gw_publisher_log(const struct gw_publisher *p, const struct gw_log_event *what, uint64_t number,
		      uint64_t object_bytes);
/* A workspace with the shared pool, which nobody watches. */
struct gw_workspace gw_publisher_workspace(const struct gw_publisher *p);
/* The chain to the newest version. */
struct gw_chain gw_publisher_chain(const struct gw_publisher *p);
/* What every publication takes from its publisher. */
void gw_publisher_equip(struct gw_publisher *p, struct gw_publish_job *j);
/* Describes the mirror at a path or s3:// URL, and chooses the threads that write it. The caller frees f->bucket. */
int gw_publisher_open_mirror(struct gw_publisher *p, const char *where, struct gw_mirror_folder *f,
			     struct gw_workers **workers, struct gw_diag *why);

/* --- commit.c --- */
/* Makes `next` the record, on the disk and then in p->rec. That publishes the objects `made`, which may be NULL. On error they
 * are dropped, unless the disk may hold the new record after all. p->in_doubt then says so. */
int gw_publisher_commit(struct gw_publisher *p, const struct gw_publish_record *next, const struct gw_unrecorded *made,
			struct gw_diag *why);
/* Makes sure that the disk holds p->rec. Nothing may be published or removed before that. */
int gw_publisher_end_doubt(struct gw_publisher *p, struct gw_diag *why);
void gw_publisher_discard(struct gw_publisher *p, const struct gw_unrecorded *made);
/* The first precision remembers which ranks sent a version, by the XOR of their tokens. Further ones seal only theirs. */
void gw_publisher_save_ranks(struct gw_publisher *p, const struct gw_digest *manifest, uint64_t tokens);
void gw_publisher_load_ranks(struct gw_publisher *p);
/* Returns 0 if the newest version did not come from ranks. */
int gw_publisher_ranks_of_newest(const struct gw_publisher *p, uint64_t *tokens);

/* --- reverse_bridge.c --- */
/* Removes the reverse bridge of the listed bridge from the base, in the background. */
void gw_publisher_remove_reverse_bridge(struct gw_publisher *p);

/* --- publish_head.c --- */
/* Signs a head for the record, and gives it to the node and the mirror. */
void gw_publisher_announce(struct gw_publisher *p);
void gw_publisher_tell_manifest(struct gw_publisher *p, const struct gw_new_object *o);
/* The node hears of a manifest, and of the head that names it. */
void gw_publisher_tell(struct gw_publisher *p, const struct gw_new_object *o);

/* --- publish_shorten.c --- */
/* Records that heads list only the newest anchor, and returns whether that has changed anything. */
int gw_publisher_unlist_previous_anchor(struct gw_publisher *p);
/* From time to time: is the newest anchor spread? */
void gw_publisher_retire(struct gw_publisher *p);
/* After every version, and after every skip or anchor: more versions may have come meanwhile. */
void gw_publisher_shorten(struct gw_publisher *p);
/* Describes the anchor, or the cumulative patch, of the newest version. */
struct gw_derivation gw_publisher_derivation(const struct gw_publisher *p, enum gw_manifest_kind kind);
gw_derivation_done gw_publisher_derived;

/* --- upkeep.c --- */
/* These two are the functions of the timers `renew` and `idle`. */
void gw_publisher_renew(void *p);
void gw_publisher_rest(void *p);

#endif
