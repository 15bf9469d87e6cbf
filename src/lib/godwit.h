/*
 * libgodwit: the engine's side of Godwit and, further down, the trainer's.
 *
 * An inference engine puts its weights into memory that this library
 * shares with the daemon (godwitd), says which checkpoint tensors lie where, and attaches. From then on new versions
 * are written into that memory while the engine is paused for some milliseconds, proven bit for bit.
 *
 *     struct godwit_engine *e;
 *     godwit_engine_new(&e, "/run/godwit/godwitd.sock", &info);
 *     godwit_engine_add_segment(e, bytes, &memory, &segment);
 *     … load the checkpoint into `memory` …
 *     godwit_engine_add_tensor(e, "model.norm.weight", "BF16", 1, shape, &tensor);
 *     godwit_engine_add_whole(e, tensor, segment, offset);
 *     godwit_engine_attach(e, 60000);
 *     serve; whenever godwit_engine_fd(e) is readable, and between two steps at the latest:
 *     while (godwit_engine_next(e, &event, 0) > 0)
 *         switch (event.kind) {
 *         case GODWIT_PAUSE:  stop computing; godwit_engine_paused(e); break;
 *         case GODWIT_RESUME: the weights are event.version; godwit_engine_resumed(e); go on; break;
 *         case GODWIT_POISONED: stop computing and serve nothing until GODWIT_RESUME; break;
 *         …
 *         }
 *
 * When the daemon goes away the engine goes on serving; inside a pause this library first puts the weights into
 * the old version, or the new one where that was decided, checks them, and then lets the engine resume. It attaches
 * again by itself as soon as a daemon is there.
 *
 * Functions return 0 or a negative error (godwit_strerror); godwit_engine_error has the whole message. An object
 * must be used by one thread at a time; different objects are independent. After fork only the parent may use it.
 * Names and shapes are copied. The interface is stable: fields are added at the end of structures, which begin
 * with their own size.
 */
#ifndef GODWIT_H
#define GODWIT_H

#include <stddef.h>
#include <stdint.h>

#ifdef __cplusplus
extern "C" {
#endif

#define GODWIT_VERSION_UNKNOWN UINT64_MAX

/* contrib/docs/library.md is this library's reference, and `godwit help errors` explains each error. Later releases may add some. */
enum {
	GODWIT_ENOMEM = -1, GODWIT_EIO = -2, GODWIT_ENOENT = -3, GODWIT_EEXIST = -4, GODWIT_ENOSPACE = -5,
	GODWIT_EACCESS = -6, GODWIT_EINVAL = -7, GODWIT_ELIMIT = -8, GODWIT_EAGAIN = -9, GODWIT_ETIMEOUT = -10,
	GODWIT_ECLOSED = -11, GODWIT_EUNREACH = -12, GODWIT_EINTR = -13, GODWIT_EUNSUP = -14, GODWIT_ESTATE = -15,
	GODWIT_ESHRUNK = -16, GODWIT_ECONFIG = -17, GODWIT_EPARTLY = -18, GODWIT_EFILES = -19,

	GODWIT_ETRUNC = -40, GODWIT_EMALFORMED = -41, GODWIT_EVERSION = -42, GODWIT_EOVERFLOW = -43,
	GODWIT_ETRAILING = -44, GODWIT_EDUPLICATE = -45, GODWIT_EUNKNOWN = -46,

	GODWIT_EDIGEST = -60, GODWIT_EBASE = -61, GODWIT_EFINGERPRINT = -62, GODWIT_ESIGNATURE = -63,
	GODWIT_EROLLBACK = -64, GODWIT_EEXPIRED = -65, GODWIT_EUNTRUSTED = -66, GODWIT_EWRONGRUN = -67,
	GODWIT_EREVOKED = -68, GODWIT_EEQUIVOCATE = -69,

	GODWIT_EPOISONED = -80, GODWIT_EOPAQUE = -81, GODWIT_EUNPROVEN = -82, GODWIT_ENOTREADY = -83,
	GODWIT_ENOPATH = -84, GODWIT_EDEVICE = -85, GODWIT_EDOUBT = -86, GODWIT_EIMPORT = -87
};

struct godwit_engine;

struct godwit_engine_info {
	size_t size;                /* sizeof (struct godwit_engine_info) */
	const char *engine;         /* "vllm"; at most 63 bytes, as the other texts; NULL is empty */
	const char *engine_version;
	const char *quantisation;
	const char *device;         /* NULL: "cpu", or the UUID of the GPU that the segments lie on */
	uint32_t rank, ranks;       /* among all ranks of the engine, those with loader_copies included; ranks 0 means 1 */
	int in_process;             /* 1: this library writes, 0: the daemon does */
	uint8_t instance[16];       /* random, the same for all ranks; zero: made here, for ranks = 1 only */
	uint8_t run[16];            /* of the weights; zero: unknown */
	uint64_t version;           /* what the weights are; GODWIT_VERSION_UNKNOWN: the daemon finds out */
	const char *address;        /* host:port of its HTTP server, for the gate; needed where a host has several engines */
	int loader_copies;          /* 1: this rank is not a worker. It holds copies of checkpoint tensors in host memory, or none. The
				     * daemon patches and proves them; the engine hands them to its own loader between GODWIT_RESUME
				     * and godwit_engine_resumed */
	uint64_t keeps_kv_cache;    /* 1: a request that runs across a commit keeps the keys and values of the old version */
	const char *converts_to;    /* the format to which the engine quantises or rounds the weights while it loads them, such as
				     * "fp8", for a pool's stamps; at most 23 bytes are used; NULL or empty: none */
};

int godwit_engine_new(struct godwit_engine **out, const char *socket_path, const struct godwit_engine_info *info);
/* Says goodbye to the daemon and unmaps the segments. NULL does nothing. */
void godwit_engine_free(struct godwit_engine *e);
/* Says goodbye to the daemon, whose gate then refuses requests, and never attaches again. The segments stay mapped until
 * godwit_engine_free. No more events come, the version is unknown, and godwit_engine_attach fails. A second call does nothing. */
int godwit_engine_detach(struct godwit_engine *e);

enum godwit_notice {
	GODWIT_NOTICE_FALLBACK = 1,      /* the engine takes versions, or some tensors, by a slower route; the host stays healthy */
	GODWIT_NOTICE_NOT_FOLLOWING = 2, /* the engine runs, but nothing makes it follow versions; the host is unhealthy */
	GODWIT_NOTICE_STOPPED = 3,       /* the engine has stopped serving until it is restarted; the host is unhealthy */
	GODWIT_NOTICE_COST = 4,          /* what the engine's layouts and options cost; it is no trouble, and hides none */
	/* These are special cases of the first three, since release 0.6.0. */
	GODWIT_NOTICE_INCOMPLETE = 5,    /* stopped: it has not loaded all weights that it needs, and no restart would */
	GODWIT_NOTICE_CANNOT_LOAD = 6,   /* stopped: it cannot take a version while it runs, but could start from it */
	GODWIT_NOTICE_NO_MEMORY = 7,     /* not following: it has too little free memory to prepare a version */
	GODWIT_NOTICE_HOOK_MISSING = 8,  /* fallback: its release lacks a name that the plugin uses, so a slower route is taken */
	GODWIT_NOTICE_HOOK_REQUIRED = 9  /* stopped: its release lacks a name without which no route is safe */
};
/* Tells the daemon something that `godwit health` should show. The text gives the cause and the remedy, and is cut to 511 bytes. The
 * daemon keeps the latest text of each code for 10 s, so repeat the call every second or two while the notice is true. It needs no
 * engine object, may be called from any thread and does not wait. It fails when no daemon listens. */
int godwit_engine_notice(const char *socket_path, enum godwit_notice code, const char *text);

/* Memory that the daemon can write: a new one, zeroed; or a memfd of the engine's own, from its start (a copy of the
 * descriptor is kept, and its size is sealed). *memory is valid until godwit_engine_free. */
int godwit_engine_add_segment(struct godwit_engine *e, uint64_t bytes, void **memory, uint32_t *segment);
int godwit_engine_take_segment(struct godwit_engine *e, int fd, uint64_t bytes, void **memory, uint32_t *segment);

/* GPU memory of the engine's own (a CUdeviceptr; tensor.data_ptr()), wherever PyTorch or the engine allocated it. All segments
 * of a rank lie in host memory, or all on one GPU. Where the memory can be exported, the daemon writes it, else this library does, as
 * with in_process. It must not be freed, or put to sleep, before godwit_engine_free. No byte is part of two segments: tied weights lie
 * in one. The first call tests the GPU's kernels on scratch memory. It fails with a reason if there is no CUDA, or if that test
 * fails; the engine object is then as it was before. */
int godwit_engine_add_device_segment(struct godwit_engine *e, uint64_t address, uint64_t bytes, uint32_t *segment);

/* A checkpoint tensor, dtype and shape as safetensors has them ("BF16"; dims 0 is a scalar). */
int godwit_engine_add_tensor(struct godwit_engine *e, const char *name, const char *dtype, unsigned dims,
			     const uint64_t *shape, uint32_t *tensor);

/* Where a rectangle of it lies. The tensor is seen as rows of tensor_cols elements (a product of its last dimensions);
 * element (r, c) of the rectangle is at byte base + r * row_pitch + c * col_pitch of the segment. A slice of axis a:
 * rows = product of the dimensions before a, tensor_cols = product of the others. Packed 4-bit: elements are bytes. */
struct godwit_window {
	uint32_t segment;
	uint64_t base, row_pitch, col_pitch; /* bytes */
	uint64_t rows, cols, row0, col0, tensor_cols;
	uint32_t layout;             /* 0, or from godwit_engine_add_layout: then both pitches are 0 and (r, c) lies where the */
	uint64_t from_row, from_col; /* layout puts (from_row + r, from_col + c), counted from base */
};
int godwit_engine_add_window(struct godwit_engine *e, uint32_t tensor, const struct godwit_window *w);
/* The whole tensor in C order, without gaps. */
int godwit_engine_add_whole(struct godwit_engine *e, uint32_t tensor, uint32_t segment, uint64_t base);

/* Where the elements of a matrix lie that the engine has rearranged: swizzles, interleaves, shuffles, half bytes apart,
 * wider copies. proto/MAP.md says what the fields mean, with worked cases. Everything is copied. */
enum godwit_codec {
	GODWIT_SAME = 0,
	GODWIT_XOR = 1,
	GODWIT_VALUES = 2,
	GODWIT_BF16_TO_F32 = 3,
	GODWIT_F16_TO_F32 = 4,
	GODWIT_E8M0_TO_F32 = 5,
	GODWIT_F32_TO_E8M0 = 6
};
struct godwit_digit {
	uint64_t radix, stride; /* radix 0: all that is left */
};
struct godwit_axis {
	const struct godwit_digit *digits; /* the lowest first */
	size_t digit_n;
	const uint32_t *table; /* coordinate to coordinate; NULL: none */
	size_t table_n;
};
struct godwit_layout {
	size_t size;                /* sizeof (struct godwit_layout) */
	uint32_t width;             /* bytes of an element */
	uint32_t parts, parts_axis; /* parts of an element, and whether they follow each other along rows (0) or columns (1) */
	uint32_t unit_bits;
	enum godwit_codec codec;
	uint64_t xor_bits;
	const uint8_t *values; /* of GODWIT_VALUES: 16 or 256 */
	struct godwit_axis rows, cols;
};
int godwit_engine_add_layout(struct godwit_engine *e, const struct godwit_layout *l, uint32_t *layout);

/* A checkpoint tensor that cannot be patched in place, or (GODWIT_UNUSED) is not read. */
enum godwit_opaque { GODWIT_VALUES_CHANGE = 1, GODWIT_UNKNOWN_OPERATION = 2, GODWIT_MOVES = 3, GODWIT_UNUSED = 4 };
int godwit_engine_add_opaque(struct godwit_engine *e, const char *name, enum godwit_opaque why);

/* Names the directory from which the engine has read its configuration, tokenizer and chat template. Call it at the start, in one
 * rank: the files other than weights are copied at once. The daemon then gives the engine only versions whose files mean the same.
 * An engine that may have read any of several directories names them all. Without this call, the daemon presumes the files of the
 * first version that it finds in the engine. */
int godwit_engine_add_directory(struct godwit_engine *e, const char *path);

/* Declares all that was added and waits until the daemon has proven it, at most timeout_ms (-1: for ever). A daemon that is
 * not there yet is waited for; and where the version is said to be unknown and the weights are of none that the daemon
 * knows, an anchor is, which makes them one. An engine whose island serves another version waits until it has that. A wrong claim
 * is refused. Nothing can be added after; after an error it may be called again. GODWIT_EOPAQUE: a version is to be loaded first;
 * godwit_engine_next gives GODWIT_RELOAD, and after godwit_engine_reloaded this is called again. */
int godwit_engine_attach(struct godwit_engine *e, int timeout_ms);
/* For a rank that relies on the daemon to verify its windows, because an anchor that is written through wrong windows still matches
 * its fingerprint. While `guards` is not 0, godwit_engine_attach fails with GODWIT_EPOISONED if the daemon does not recognise the
 * weights, and nothing is written to them. Check the windows in another way, and then either detach, or call this with 0. */
void godwit_engine_guard_unrecognised(struct godwit_engine *e, int guards);

enum godwit_event_kind {
	GODWIT_NONE = 0,
	GODWIT_PAUSE = 1,    /* stop computing with the weights, then godwit_engine_paused */
	GODWIT_RESUME = 2,   /* the weights are `version`: godwit_engine_resumed, then go on; may come before the pause
			      * that was asked for was reported: then it is taken back */
	GODWIT_LOST = 3,     /* the daemon is gone; nothing to do */
	GODWIT_ATTACHED = 4, /* a daemon is there again, and proved `version` */
	GODWIT_REFUSED = 5,  /* one is there and did not: err, text; it is tried again */
	GODWIT_RELOAD = 7,   /* a tensor changed that cannot be patched in place: stop computing, load `version` from the folder
			      * `text` into the same memory, then godwit_engine_reloaded; GODWIT_RESUME comes when it is proven */
	GODWIT_POISONED = 6, /* text: what the weights are cannot be proven, or is not to be served: compute nothing until GODWIT_RESUME */
	GODWIT_PREPARE = 8,  /* only after godwit_engine_prepare_commits: `version` is staged; see "Preparing" below */
};

struct godwit_event {
	enum godwit_event_kind kind;
	int err;
	uint64_t version;
	uint8_t run[16];
	char text[512];
};

/* 1 and an event, 0 when none came in timeout_ms (-1: wait), or an error. After a CUDA error that the process cannot recover from,
 * the library tells the daemon and detaches. The last event is then GODWIT_POISONED with GODWIT_EDEVICE, and from then on this call
 * and godwit_engine_attach fail with that error: end the process, so that it is restarted. */
int godwit_engine_next(struct godwit_engine *e, struct godwit_event *event, int timeout_ms);
/* Readable when godwit_engine_next has something to do. The same one for the object's life. */
int godwit_engine_fd(const struct godwit_engine *e);
int godwit_engine_paused(struct godwit_engine *e);
int godwit_engine_resumed(struct godwit_engine *e);
/* Adds time that an update has taken from serving outside a pause, for example to prepare. The daemon reports it together with
 * the next pause. */
void godwit_engine_stalled(struct godwit_engine *e, uint64_t ns);
/* After GODWIT_RELOAD; error 0, or not 0 where it could not be loaded: then the weights are nothing that is known, and an
 * anchor is waited for. */
int godwit_engine_reloaded(struct godwit_engine *e, int error);

/*
 * Preparing. A rank with loader_copies can run its loader before the pause, so that the commit writes the results.
 *
 * It calls godwit_engine_prepare_commits before it attaches, which implies in_process. At GODWIT_PREPARE, while the engine goes on
 * serving, it reads the staged values of its copies, runs its loader on them into scratch memory, and adds the bytes that differ
 * from those that it computes with. It ends with godwit_engine_prepared. The daemon waits as long as the rank reads something at
 * least every 15 s. The commit then checks, writes and undoes these changes together with those of the copies.
 *
 * A new GODWIT_PREPARE starts over. The four calls fail with GODWIT_ESTATE once the version is no longer waiting for them. A commit may
 * come unprepared, so the rank asks godwit_engine_take_written after each GODWIT_RESUME.
 */
int godwit_engine_prepare_commits(struct godwit_engine *e);
/* Copies bytes of a segment to `out`, unless that is NULL, as they will be after the commit. *changed: how many of them it writes. */
int godwit_engine_read_staged(struct godwit_engine *e, uint32_t segment, uint64_t offset, uint64_t bytes, void *out,
			      uint64_t *changed);
/* Lists the bytes that it writes, in any order, as (distance from `offset`) << 16 | old << 8 | new. *count is the room, and then
 * their number. It fails, without a text, if they do not fit or are half bytes. It must follow a godwit_engine_read_staged of this
 * version. Other threads may call it while the engine's thread does nothing but read and add changes. */
int godwit_engine_read_changes(const struct godwit_engine *e, uint32_t segment, uint64_t offset, uint64_t bytes,
			       uint64_t *changes, uint64_t *count);
/* How a loader moves and translates each byte of a stack of matrices, which is not empty and has at most 4 GiB. */
struct godwit_recoding {
	uint32_t rows, columns, block_bits, peak_mask; /* Square blocks of side 2^block_bits, up to 2^31, cover the stack. */
	uint64_t blocks, matrix_bytes;
	const uint64_t *row_at, *column_at, *table_of; /* the offsets in a matrix of the result, and each block's table */
	const uint8_t (*tables)[256];
	uint8_t (*peaks)[2]; /* Each block's pair is raised to its largest old and new changed byte, under peak_mask. */
};
/* Replaces such changes by those of the loader's result, which may be fewer. */
int godwit_recode_changes(const struct godwit_recoding *recoding, uint64_t *changes, uint64_t *count);
/* Adds `count` changed bytes of the memory at `address`, which is no part of a segment and must stay until the commit is over. The
 * offsets rise. After an error the commit is unprepared. Changes on a GPU take at most an eighth of serve.gpu_memory there. */
int godwit_engine_add_changes(struct godwit_engine *e, uint64_t address, uint64_t bytes, int on_gpu, uint64_t count,
			      const uint64_t *offsets, const uint8_t *old_bytes, const uint8_t *new_bytes);
/* With out_of_memory the version is not committed: the engine keeps its weights, and the daemon stages it again later. */
int godwit_engine_prepared(struct godwit_engine *e, int out_of_memory);
enum godwit_wrote {
	GODWIT_WROTE_NOTHING = 0,   /* the copies are as they were */
	GODWIT_WROTE_PREPARED = 1,  /* the version that was prepared last, with the changes that were added for it */
	GODWIT_WROTE_UNPREPARED = 2 /* anything else: the loader has to take the copies before godwit_engine_resumed */
};
/* Returns what commits have written since the last call, and gives the bytes that they stored in the copies and elsewhere. */
int godwit_engine_take_written(struct godwit_engine *e, uint64_t *staged_bytes, uint64_t *prepared_bytes);

/* What the weights are: GODWIT_VERSION_UNKNOWN before the first attach, inside a pause and while poisoned. */
uint64_t godwit_engine_version(const struct godwit_engine *e);
/* Of which run, 16 bytes: a new run may come to the same version number with other weights. Zero before the first attach. */
const uint8_t *godwit_engine_run(const struct godwit_engine *e);
/* Of the last failed call; never NULL. */
const char *godwit_engine_error(const struct godwit_engine *e);

/*
 * The trainer's side (proto/PUBLISH.md). Each rank has a publisher, and all make the same calls but for what they put:
 *
 *     godwit_publisher_new(&p, &info);
 *     godwit_publisher_connect(p);
 *     after each step:
 *         godwit_publisher_begin(p, GODWIT_VERSION_NEXT, 0);
 *         godwit_publisher_put(p, &part);   for each tensor, or slice of one, that this rank holds
 *         godwit_publisher_end(p);
 *         godwit_publisher_wait(p, -1);     now, or before the next begin
 *
 * A version is published when all ranks have ended it and every element was put; else all get the same error, which names
 * the rank or tensor. Any error of these calls gives the version up. The publisher stays usable: the next begin
 * connects again, also to a daemon that was restarted. GODWIT_EDOUBT alone leaves open whether the version was published: put
 * it again under its number. If the connection is lost, or the daemon dies and comes back, the library sends the version
 * again by itself.
 */

#define GODWIT_VERSION_NEXT UINT64_MAX

struct godwit_publisher;

struct godwit_publisher_info {
	size_t size;            /* sizeof (struct godwit_publisher_info) */
	const char *daemon;     /* the folder of its sockets; NULL: $GODWIT_RUN, that of `godwit up`, or /run/godwit. With a secret: host:port */
	const char *secret;     /* for a daemon on another host: a file with the bytes of its publish.secret */
	const char *policy;     /* NULL: the only one that it publishes */
	const char *run_name;   /* at most 64 bytes; the same name continues a run. NULL: whichever run there is */
	const char *checkpoint; /* what the engines loaded: rank 0 begins the run with it, or checks that it began so; may be NULL.
				 * Every rank tries it for the old bits of its first version. */
	uint64_t first_version; /* the number of that */
	uint32_t rank, ranks;   /* ranks 0 means 1 */
	uint32_t timeout_ms;    /* how long the daemon, or all other ranks, may be silent; 0: ten minutes */
	const char *project;    /* the format of `godwit project` that the checkpoint must have. NULL: whichever it has */
	int keep_scales;        /* scales stay while they fit */
	const char *keep;       /* shell patterns, separated by commas: matching tensors that no rank puts keep their bits */
	int progress;           /* rank 0 draws a bar on stderr, if that is a terminal, for work that takes over a second */
	uint64_t flags;         /* GODWIT_REWIND: a run that has begun goes back to `checkpoint`, as `first_version` */
	const char *job;        /* any text that all ranks share, and that differs at each start of the job.
				 * NULL: $GODWIT_JOB, or else what the launcher shows */
};

/* A tensor of the checkpoint, or a slice of one; dtype and shape as safetensors has them. Master weights in F32, BF16 or
 * F16 are converted to the checkpoint's format (proto/PROJECT.md, "In a publisher"), and experts may be stacked or apart. */
struct godwit_part {
	size_t size; /* sizeof (struct godwit_part) */
	const char *name, *dtype;
	unsigned dims;
	const uint64_t *shape; /* of the slice */
	const uint64_t *start; /* of the slice in each dimension; NULL: it is the whole tensor */
	const void *bits;      /* in C order without gaps, in host memory unless the call says otherwise, at any alignment */
	uint64_t bytes;
	const float *peak; /* for nvfp4 and fp8-tensor: the largest magnitude in the whole weight and those fused with it; or NULL */
};

struct godwit_published {
	uint8_t run[16];
	uint64_t version;
	uint64_t changed, elements, patch_bytes;
	int already; /* that number was published before, with just this content */
};

int godwit_publisher_new(struct godwit_publisher **out, const struct godwit_publisher_info *info);
/* A version that this rank has not ended is given up. One that it has ended is still published, and an error that no call
 * has returned is written to stderr. NULL does nothing. */
void godwit_publisher_free(struct godwit_publisher *p);

/* These three ask, and return. The next call waits for the answer and reports its error, as godwit_publisher_wait does.
 * The end returns when the daemon has all of this rank's share, for which it needs no other rank. The process may then exit
 * or be killed, and the version stands unless another job takes the policy first (proto/PUBLISH.md, "Jobs"). */
int godwit_publisher_connect(struct godwit_publisher *p);
enum {
	GODWIT_PARTIAL = 1, /* tensors that no rank puts stay as they are */
	GODWIT_REWIND = 2,  /* the trainer has resumed from this step: the run's later versions are abandoned */
	/* The end returns at once, and threads encode the share. If the process is killed before godwit_publisher_wait has
	 * returned 1, the version may be lost, which the other ranks, `godwit seed status` and `godwit health` report. */
	GODWIT_BACKGROUND = 4,
	/* The daemon makes further precisions from the bits of the first, so parts need not suit their groups and peaks. */
	GODWIT_DERIVE_PRECISIONS = 8,
};
int godwit_publisher_begin(struct godwit_publisher *p, uint64_t version, unsigned flags);
int godwit_publisher_end(struct godwit_publisher *p);
/* The same for a caller that handles signals meanwhile. Returns 1, an error, or 0 after timeout_ms. Call it again to wait on. */
int godwit_publisher_end_within(struct godwit_publisher *p, int timeout_ms);
/* 1 when the answer is in, 0 when it did not come in timeout_ms (-1: wait), or an error. */
int godwit_publisher_wait(struct godwit_publisher *p, int timeout_ms);

/* Reads the bits once, where they lie; they are the caller's again on return. Several ranks may put the same part. */
int godwit_publisher_put(struct godwit_publisher *p, const struct godwit_part *part);
/* The same for several parts. Up to eight threads share the work, so this is faster for parts below 16 M elements. */
int godwit_publisher_put_many(struct godwit_publisher *p, const struct godwit_part *const *parts, size_t count);

/*
 * Parts in the memory of an NVIDIA GPU are rounded or quantised there, and compared with the previous version, so that only
 * their changes cross the bus. The bits are those that the host would make. Since 0.6.0.
 */
struct godwit_gpu {
	size_t size;  /* sizeof (struct godwit_gpu) */
	int ordinal;  /* A publisher uses one GPU, in the primary context. */
	void *stream; /* The call first waits for this stream, which has written the parts. NULL is the default stream. */
	/* Memory of that GPU for the previous version, or zeros. Whatever does not fit is read from pinned host memory. The
	 * library uses it only during the call. Between calls you may overwrite, free or move it, which costs only time. */
	uint64_t cache, cache_bytes;
};

/* Like godwit_publisher_put_many. One call for thousands of parts takes one launch. */
int godwit_publisher_put_from_gpu(struct godwit_publisher *p, const struct godwit_gpu *gpu,
				  const struct godwit_part *const *parts, size_t count);
/* Between two versions, begins to fill a cache that has lost the last one, and returns at once. The GPU does that on
 * gpu->stream, so call it before the optimiser's step, with a stream that blocks no other. The cache must stay allocated until
 * that stream has finished. Pass the same cache to the next version. An error has no effect on any version. */
int godwit_publisher_prefetch(struct godwit_publisher *p, const struct godwit_gpu *gpu);
/* Loads and tests the kernels, as the first such call would, but a GPU that is of no use leaves an open version open. */
int godwit_publisher_open_gpu(struct godwit_publisher *p, int ordinal);
/* The size of a cache that holds all parts of the version before the one that was begun last. It is 0 at first. */
uint64_t godwit_publisher_wanted_cache(const struct godwit_publisher *p);

/* What the checkpoint makes of master weights, and where they may be cut into slices. */
struct godwit_slicing {
	size_t size;            /* sizeof (struct godwit_slicing), set by the caller */
	const char *dtype;      /* The checkpoint has them in this dtype. It is NULL if they are quantised. */
	uint64_t rows, columns; /* So many share a scale, in the last two dimensions. 0 columns means all. */
	uint32_t key;           /* It is the same for all names of a tensor, and for weights that need one `peak`. */
	uint32_t fused;         /* So many weights need one `peak`. It is 0 if the format has none. */
	/* A rank encodes the tiles that it puts whole, and leaves the others to the daemon. So many equal slices along that
	 * dimension cut no tile. 0 slices means that whole experts cut none. */
	uint32_t axis, slices;
	uint64_t matrix_rows; /* If the checkpoint has stacked experts apart, each matrix has so many rows. Otherwise it is 0. */
};

/* Describes the tensor that is put under `name` with `dims` dimensions, in an open version. Stacked experts are described
 * by their first matrix. A name that it does not know is an error, but leaves the version open. */
int godwit_publisher_slicing(struct godwit_publisher *p, const char *name, unsigned dims, struct godwit_slicing *out);

/*
 * A caller whose fp32 masters are on another device may quantise them to nvfp4. It asks for the scaling of a slice, and puts a
 * part of the dtype GODWIT_QUANTISED with the same name, shape, start and peak. Its bits are the masters of row shape[0] / 2,
 * then all values, and then all scales. It must put the masters instead if one is above the peak or not finite, or if a group
 * may be that of the run's first checkpoint, dequantised. "On a trainer's GPU" in proto/PROJECT.md has a test for that.
 * A slice of stacked experts must lie within one matrix (see matrix_rows), and its rows are then counted by shape[1].
 */
#define GODWIT_QUANTISED "NVFP4"

struct godwit_scaling {
	size_t size;         /* sizeof (struct godwit_scaling), set by the caller */
	float global;        /* It is 0 if the masters have to be put. */
	const uint8_t *kept; /* With keep_scales, the slice's old scales, which last until the next call. Otherwise NULL. */
	uint64_t kept_pitch; /* The bytes from one row of those to the next. */
};

/* The part needs no bits. It is an error, as of put(), if the slice or its peak would be refused. */
int godwit_publisher_scaling(struct godwit_publisher *p, const struct godwit_part *part, struct godwit_scaling *out);
/* The reference for such a caller. It writes count / 2 bytes of values and then count / 16 scales, for one row. */
int godwit_quantise_nvfp4(const float *masters, uint64_t count, const struct godwit_scaling *scaling, uint8_t *out);

/* Gives up the version; the other ranks are told the reason. A version that this rank has ended is still published, and
 * only its outcome is ignored: godwit_publisher_wait returns 1 at once, but the next connect or begin waits for it. */
void godwit_publisher_abort(struct godwit_publisher *p, const char *reason);
/* Does what exit(status) does: hands over the ended versions of all publishers, and waits for the outcome of those that all
 * ranks have ended. With a status other than 0, it waits for at most 10 s. */
void godwit_before_exit(int status);

/* Tensor i of the checkpoint, once a begin is answered and until the next; names rise, bits is NULL. NULL behind the last. */
const struct godwit_part *godwit_publisher_tensor(const struct godwit_publisher *p, uint32_t i);
/* In an open version, `checkpoint` if that can be read, or else where the daemon has read it. It may be empty. */
const char *godwit_publisher_checkpoint(const struct godwit_publisher *p);
/* The run's newest version as last heard, or GODWIT_VERSION_UNKNOWN. */
uint64_t godwit_publisher_newest(const struct godwit_publisher *p);
/* Where the publisher looks for its daemon, from its creation on: the directory of the sockets, or HOST:PORT. It is empty
 * if several daemons could be meant. Since 0.6.0. */
const char *godwit_publisher_daemon(const struct godwit_publisher *p);
/* A number that identifies the running daemon that answered last. */
uint64_t godwit_publisher_instance(const struct godwit_publisher *p);
/* Returns the oldest complete step record that it has not returned before, as a JSON object (proto/HEALTH.md), or NULL. The
 * text lasts until the next call. It never blocks or fails. Only rank 0 gets records, of the versions that are published
 * after it has connected. The newest 256 are kept. Another thread may be in
 * godwit_publisher_wait meanwhile. Since 0.5.0. */
const char *godwit_publisher_step_record(struct godwit_publisher *p);
/* Of the version at hand: run and version once begin is answered, the rest once end is. */
const struct godwit_published *godwit_publisher_result(const struct godwit_publisher *p);
/* Of the last failed call; never NULL. */
const char *godwit_publisher_error(const struct godwit_publisher *p);
/* After a call has returned 0 for its timeout: what the rank waits for and what would end that, as the daemon last said. It is
 * meant for the trainer's log, and lasts until the next call. It may be empty, but is never NULL. Since 0.6.0. */
const char *godwit_publisher_awaited(struct godwit_publisher *p);
/* The daemon's remark on the last publication, such as what it left out or kept. It may be empty, but is never NULL. */
const char *godwit_publisher_note(const struct godwit_publisher *p);

const char *godwit_strerror(int err);
/* Such as "0.6.0". */
const char *godwit_library_version(void);

#ifdef __cplusplus
}
#endif

#endif
