/* The object behind godwit.h, for engine.c and link.c. */
#ifndef GW_LIB_OBJECT_H
#define GW_LIB_OBJECT_H

#include <pthread.h>

#include "base/arena.h"
#include "engine/client.h"
#include "io/os/sockets/memfd.h"
#include "lib/godwit.h"
#include "patch/device/share.h"
#include "wire/msg.h"

enum { GW_LIB_MAGIC = 0x676f6477, GW_LIB_EVENTS = 32, GW_LIB_PAIRS = 4 };

/* Of GPU memory fd is -1. */
struct gw_lib_segment {
	int fd;
	struct gw_shm shm;
};

/* The thread that reads for the daemon. */
struct gw_lib_reader {
	pthread_t thread;
	int running, fd;
	struct gw_shm room;
};

struct gw_lib_tensor {
	char *name;
	uint16_t dtype;
	unsigned dims, width;
	uint64_t elements;
	uint64_t shape[GW_TABLE_DIMS_MAX];
	uint8_t shape_bytes[8 * GW_TABLE_DIMS_MAX];
};

struct gw_lib_opaque {
	char *name;
	uint8_t reason;
};

/* A list and a commit page as mapped from eng_stage. */
struct gw_lib_pair {
	struct gw_shm list, page;
};

/* Returns the name of the changes that the pair's list has on the GPU, or 0. */
static inline uint32_t gw_lib_kept_name(const struct gw_lib_pair *pair)
{
	return pair->list.n >= sizeof(struct gw_list_header) ? ((const struct gw_list_header *)pair->list.p)->kept : 0;
}

/* An eng_stage whose list a thread is checking. */
struct gw_lib_intake {
	pthread_t thread;
	int is_running;
	int done_fd; /* becomes readable when the thread ends */
	uint32_t replaced; /* the name of kept changes that this list makes useless, or 0 */
	struct gw_msg message;
	struct gw_client_event event;
};

struct godwit_engine {
	unsigned magic;
	char *path;
	char engine[64], engine_version[64], quantisation[64], device[64], address[64], converts_to[GW_CONVERSION_BYTES];
	uint32_t rank, ranks;
	int in_process, loader_copies, keeps_kv_cache;
	uint8_t instance[16], run[16];
	uint64_t version; /* claimed at the first attach */

	struct gw_device dev; /* of all segments; dev.dev NULL: the host */
	uint8_t gpu[GW_SHARE_UUID];
	int own;              /* the daemon cannot open them */
	struct gw_lib_reader reader;
	struct gw_lib_intake intake;
	struct gw_lib_prepare *prepare; /* NULL unless the rank prepares commits */
	uint64_t stalled_ns;            /* for the next eng_resumed */
	struct gw_lib_segment *segments;
	struct gw_dev_mem *mem;
	struct gw_lib_tensor *tensors;
	struct gw_r_eng_map *maps;
	struct gw_lib_opaque *opaques;
	struct gw_wr files; /* of godwit_engine_add_directory */
	struct gw_layout **layouts;
	size_t layout_n, layout_cap;
	size_t segment_n, segment_cap, mem_cap, tensor_n, tensor_cap, map_n, map_cap, opaque_n, opaque_cap;

	struct gw_client *client; /* from the first attach on */
	struct gw_lib_pair pairs[GW_LIB_PAIRS];
	int sock, epoll, timer;   /* sock: -1 while there is no daemon */
	int attached;             /* once in the object's life */
	int guards;               /* by godwit_engine_guard_unrecognised, until the weights are recognised */
	int is_held;              /* they were not, so no further message is read */
	int detached;             /* for good, by godwit_engine_detach */
	struct gw_diag fault;     /* not empty if it has detached because of a sticky CUDA error */
	uint64_t timer_ns;        /* what the timer is set to */
	uint64_t retry_ns;        /* how long until the next try to attach */
	int eventfd;              /* readable while events wait */
	struct gw_arena arena;
	struct godwit_event events[GW_LIB_EVENTS];
	unsigned event_at, event_n;
	struct gw_diag why;
};

/* files.c: puts e->files, which is not empty, into a new memfd. */
int gw_lib_files_share(const struct godwit_engine *e, int *fd);

/* engine.c: room for one more segment. */
int gw_lib_segment_room(struct godwit_engine *e, uint64_t bytes, int on_gpu);

/* device.c: says a segment of GPU memory. */
int gw_lib_device_tell(struct godwit_engine *e, uint32_t id);

/* Whether such memory is read, and written, here alone. */
static inline int gw_lib_reads_itself(const struct godwit_engine *e)
{
	return e->dev.dev && (e->own || e->in_process);
}

/* device.c: GW_EDEVICE, and why, if the segments are on a GPU and this process has had a sticky CUDA error. It then tells the daemon,
 * which closes its gate. The reader may call it too. */
int gw_lib_report_fault(struct godwit_engine *e, struct gw_diag *why);

/* reader.c: answers eng_read from here on, until stop. fds as eng_reader brings them; what is kept becomes -1. */
int gw_lib_reader_start(struct godwit_engine *e, const struct gw_m_eng_reader *m, int fds[2]);
void gw_lib_reader_stop(struct godwit_engine *e);

/* prepare.c: the device for the client; whether the engine is to prepare for a list that the client has just taken; the client has
 * dropped its list. */
struct gw_device gw_lib_prepare_device(const struct godwit_engine *e);
int gw_lib_prepare_begin(struct godwit_engine *e, const struct gw_m_eng_stage *m, const struct gw_list_header *list);
void gw_lib_prepare_forget(struct godwit_engine *e);
void gw_lib_prepare_free(struct godwit_engine *e);

/* list_intake.c. Returns whether a thread has taken the event. Ending waits for that thread, and returns the event or NULL. */
int gw_lib_intake_begin(struct godwit_engine *e, const struct gw_client_event *ev);
struct gw_client_event *gw_lib_intake_end(struct godwit_engine *e);
/* If this side writes GPU memory, the GPU gets the list now, and not in the pause. */
void gw_lib_place_list(const struct godwit_engine *e, const void *list);

/* link.c */
int gw_lib_link_send(struct godwit_engine *e, const struct gw_msg *m, const int *fds, size_t nfds);
int gw_lib_link_init(struct godwit_engine *e);
void gw_lib_link_fini(struct godwit_engine *e);
/* Says goodbye, and leaves nothing that could make the engine's descriptor readable. */
void gw_lib_link_detach(struct godwit_engine *e);
/* Connects and declares. */
int gw_lib_link_open(struct godwit_engine *e);
/* Receives and ticks whatever is due, without waiting. */
int gw_lib_link_work(struct godwit_engine *e);
/* Feeds the client machine and does what it says. */
int gw_lib_link_step(struct godwit_engine *e, struct gw_client_event *ev);

#endif
