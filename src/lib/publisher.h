/* What the files of a publisher share. src/lib/README gives the order in which they call each other. */
#ifndef GW_LIB_PUBLISHER_H
#define GW_LIB_PUBLISHER_H

#include "base/arena.h"
#include "gpu/find.h"
#include "io/os/process/bar.h"
#include "lib/godwit.h"
#include "lib/publisher_identity.h"
#include "lib/publisher_sender.h"
#include "lib/publisher_steps.h"
#include "lib/publisher_watcher.h"
#include "weights/quantise.h"

enum { GW_PUT_FURTHER_MAX = 7 };

struct gw_put_tensor {
	struct gw_tensor is;
	struct godwit_part shown;
	uint8_t axis; /* along which it is tiled */
	/* of the global scale or the shape of a projected weight */
	uint64_t turn;		  /* in which it was put */
	float peak;		  /* that it was made from then */
	float global;		  /* what it became then */
	uint8_t served[4];	  /* what it was before, as stored, or zeros */
	struct gw_put_held *held; /* masters that wait for those fused with them */
	/* What the weight of that name is. Finding it out anew would take longer than a GPU needs for the weight. */
	const struct gw_weight *weight; /* Its format is NULL if it is not quantised. */
	int has_checked_format;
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
	struct gw_put_target values, scales; /* The second is all zeros unless the band is of a quantised weight. */
	struct gw_matrix masters;	     /* If `p` is NULL, the targets have their bits already. */
	int is_on_gpu;			     /* The masters, or else the bits of the values, are in its memory. */
};

/* What the quantising of one version goes by, and what it shows. */
struct gw_put_served {
	uint64_t rules;
	char path[1025]; /* of the run's checkpoint, on the daemon's host */
	struct gw_checkpoint *checkpoint; /* It is opened when it is first needed. */
	int is_unreadable;
	int lacks_findings; /* The GPU has quantised some bands, and the others may be too few to judge the rule by. */
	struct gw_findings findings;
};

/* A slice of one matrix under the checkpoint's name. `part` points to the other members. */
struct gw_put_matrix {
	struct godwit_part part;
	char name[GW_FORMAT_NAME_MAX];
	uint64_t shape[2], start[2];
};

struct gw_put_progress {
	int enabled, partial;
	uint64_t began_ns;                  /* of the connection or the version */
	uint64_t put_bytes, expected_bytes; /* of this rank in this version; 0 expected means unknown */
	uint64_t previous_bytes;            /* that it put in the last version that was not partial */
	struct gw_bar bar;
};

struct gw_put_gpu {
	struct gw_finder *finder; /* NULL until the GPU is opened */
	struct gw_device dev;
	int ordinal;
	int has_parts; /* The parts that are being put are in its memory. */
};

struct godwit_publisher {
	struct godwit_publisher_info info; /* no text is NULL */
	struct gw_arena texts;
	struct gw_put_address address;
	struct gw_put_identity identity;
	uint64_t made_ns;
	unsigned fork_generation;   /* of the process that has the connection and the threads */
	int is_outcome_with_parent; /* This process was forked while an ended version had no outcome yet. */
	struct gw_diag why;
	struct godwit_publisher *further[GW_PUT_FURTHER_MAX + 1]; /* precisions; the list ends with NULL */
	struct gw_sender sender;
	struct gw_watcher watcher;
	/* the base */
	uint64_t base_id, layout, newest;
	struct gw_shm base; /* to compare with, or to keep scales; on another host, private memory for those */
	struct gw_share *share;
	struct gw_arena list;
	struct gw_put_tensor *tensors;
	uint32_t count, listed;
	/* versions */
	struct gw_sender_version version;
	unsigned flags; /* of the version at hand */
	uint64_t turn;
	uint8_t manifest[32]; /* that this rank has published last */
	struct godwit_published result;
	char note[1024];
	/* Why it waits. The thread that steps the sender writes `heard`, and the caller copies that. Neither waits for the other. */
	struct {
		_Atomic uint64_t wanted_until_ns; /* Pings ask for it only while the caller does. */
		atomic_bool is_busy;
		char heard[512], shown[512];
	} awaited;
	unsigned dense_steps; /* in a row, until the trainer has been told */
	struct gw_put_progress progress;
	/* projection */
	const struct gw_format *format; /* of the weight that is being put */
	struct gw_put_served served;
	struct gw_put_held *held;	/* all that wait, in a list */
	struct gw_wr spare_copy;	/* of one that has gone, since new pages would cost more than the copying */
	struct gw_put_work *work;
	struct gw_put_gpu gpu;
	struct gw_put_steps steps;
};

/* Whether the base is the version that this rank has published last. */
static inline int gw_put_follows_own_version(const struct godwit_publisher *p)
{
	return !memcmp(p->version.base_manifest, p->manifest, sizeof p->manifest);
}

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
/* With keep_scales: gives the range of the base that must be fetched so that p->base has a slice of those scales, or with
 * NULL all of them. The range is empty if the rank has them. */
int gw_put_find_old(struct godwit_publisher *p, const struct gw_put_tensor *t, const uint64_t *start, const uint64_t *shape,
		    uint64_t *offset, uint64_t *bytes);
/* Queues such a part. */
int gw_put_stored(struct godwit_publisher *p, const struct godwit_part *part);

/* --- publisher_gpu.c --- */
int gw_put_gpu_open(struct godwit_publisher *p, int ordinal);
/* The share must have been freed. */
void gw_put_gpu_close(struct godwit_publisher *p);
void gw_put_gpu_unpin(void *publisher, struct gw_slab *slab);
/* Gives a failure of the finder its message. */
int gw_put_gpu_explain(struct godwit_publisher *p, int err);
/* Compares the bands that the GPU can take. The others are left at the front, and their number in *n. */
int gw_put_gpu_find(struct godwit_publisher *p, struct gw_put_band *bands, size_t *n);
/* Brings such a band to the host, where it lasts until that thread's next one. */
int gw_put_gpu_fetch(struct godwit_publisher *p, struct gw_put_band *b, unsigned thread);

/* --- publisher_work.c --- */
/* `after_bands` is called whenever the queue has been worked off, and its error ends the put. */
int gw_put_work_new(struct godwit_publisher *p, int (*after_bands)(struct godwit_publisher *p));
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
/* The daemon has said why the rank waits. The reason is empty if it does not. */
void gw_put_progress_awaited(struct godwit_publisher *p, struct gw_text reason);
/* The daemon has answered a ping while the trainer waits for it. */
void gw_put_progress_heard(struct godwit_publisher *p, const struct gw_m_pub_ping *m);

/* --- publisher_project.c --- */
int gw_put_choose_format(struct godwit_publisher *p);
/* GW_EINVAL where the format quantises and the base has none of its scales: masters would go out as they are. */
int gw_put_check_format(struct godwit_publisher *p);
/* Masters, or a part as it is stored. */
int gw_put_projected(struct godwit_publisher *p, const struct godwit_part *part);
/* Copies a part from the GPU, and gives it to `put` in host memory. */
int gw_put_through_host(struct godwit_publisher *p, const struct godwit_part *part,
			int (*put)(struct godwit_publisher *p, const struct godwit_part *part));
/* These two do the work of godwit_publisher_scaling, and put a part whose dtype is GODWIT_QUANTISED. */
int gw_put_scaling(struct godwit_publisher *p, const struct godwit_part *part, struct godwit_scaling *out);
int gw_put_quantised_by_caller(struct godwit_publisher *p, const struct godwit_part *part);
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
/* As gw_findings_check, for the version that is ending. */
int gw_put_check_findings(struct godwit_publisher *p);

/* --- publisher_rename.c --- */
/* A part as the trainer holds it. */
int gw_put_renamed(struct godwit_publisher *p, const struct godwit_part *part);
/* Returns the part as `room` describes it, if its masters would become a single slice of a matrix, and otherwise unchanged.
 * It does not read the bits. */
const struct godwit_part *gw_put_as_matrix(struct godwit_publisher *p, const struct godwit_part *part, struct gw_put_matrix *room);

#endif
