/* What the files of the CUDA row share. gpu/README lists them. */
#ifndef GW_GPU_INSIDE_H
#define GW_GPU_INSIDE_H

#include <pthread.h>

#include "gpu/driver.h"
#include "gpu/kernels.h"
#include "patch/device/apply.h"

enum gw_cuda_kernel {
	GW_CUDA_WRITE,
	GW_CUDA_CHECK,
	GW_CUDA_PRINT,
	GW_CUDA_PRINT_COLUMNS,
	GW_CUDA_PRINT_LAYOUT,
	GW_CUDA_GATHER,
	GW_CUDA_GATHER_LAYOUT,
	GW_CUDA_GATHER_MANY,
	GW_CUDA_SURVEY,
	GW_CUDA_DECODE,
	GW_CUDA_SUM_KEPT,
	GW_CUDA_CHECK_KEPT,
	GW_CUDA_WRITE_KEPT,
	GW_CUDA_FIND,
	GW_CUDA_PEAKS,
	GW_CUDA_PREFETCH,
	GW_CUDA_KERNELS
};

/* Memory that is kept from one call to the next; what is in it is not. */
struct gw_cuda_room {
	gw_cu_ptr at;
	uint64_t bytes;
};

struct gw_cuda_results {
	struct gw_kernel_found list, kept;
};

/* The list that was used last. */
struct gw_cuda_lists {
	const struct gw_list_header *list; /* NULL for none */
	struct gw_list_header header;	   /* as it was checked; the list may be in another process's reach */
	struct gw_dev_mem *mem;		   /* the segments it was checked against */
	uint32_t segments;
	int nibbles; /* it has runs of half bytes */
	struct gw_cuda_room on_device, mem_at; /* The table of kept blocks follows the segments. */
	struct gw_kernel_blocks blocks;
	uint64_t kept_changes;
	int kept_nibbles;
	/* A list that does not fit is streamed through on_device, from two buffers of that size in pinned memory. */
	uint8_t *pinned;
	gw_cu_event copied[2];
};

/* A list is checked while the engine serves. So many runs have up to 8 M places, which take less than a millisecond. */
enum { GW_CUDA_CHECKED_RUNS = 2048 };
/* A pass is this, or the flags of a write. A write that is no swap is followed by a check. */
enum { GW_CUDA_PASS_CHECK = 4 };
/* Summing so many kept changes is a unit of the decoder's work (cuda.c). */
enum { GW_CUDA_SUMMED_IN_A_UNIT = 192 };

/* The kept changes of one batch of tiles. */
struct gw_cuda_block {
	struct gw_cuda_block *next;
	struct gw_cuda_room room;
	struct gw_kernel_kept kernel;
	uint64_t changes;
	int has_nibbles;
};

struct gw_cuda_kept {
	uint32_t name;		      /* 0 if nothing is kept */
	struct gw_cuda_block *blocks; /* the newest first */
};

struct gw_cuda {
	struct gw_cu_driver driver;
	int owns_driver, ordinal, device;
	pthread_mutex_t turn; /* held while the context is current: threads wait for each other */
	int capture_mode;     /* that the thread had which holds it */
	gw_cu_context context;
	gw_cu_module module;
	gw_cu_function kernels[GW_CUDA_KERNELS];
	gw_cu_stream stream;
	gw_cu_ptr keys;		  /* offset keys of both lanes */
	gw_cu_ptr results;	  /* struct gw_cuda_results */
	uint64_t limit, held;	  /* bytes of all rooms */
	struct gw_cuda_room work; /* for reading and decoding */
	uint8_t *host;		  /* mirrors the start of `work`, and is pinned for staging if the driver allows that */
	uint64_t host_bytes;
	int is_host_pinned;
	int has_pools; /* The rooms are allocated and freed in the order of the stream. */
	unsigned limit_shift;
	int is_staging; /* Tiles have been decoded, so more batches are likely before a list comes. */
	int gathers_singly; /* The self-test has passed only without gw_kernel_gather_many. */
	int cannot_keep;    /* The kernels of kept.cu have failed it. */
	uint32_t decoders;  /* the warps that may decode at once */
	uint32_t round_work; /* that each of them does in one launch */
	struct gw_cuda_results *host_results; /* where `results` are copied, from the first list on */
	int are_results_pinned;
	struct gw_cuda_lists lists;
	struct gw_cuda_kept kept;
};

/* --- calls.c --- */

/* The context becomes current for this thread, and after it what was before. */
int gw_cuda_enter(struct gw_cuda *c);
void gw_cuda_leave(struct gw_cuda *c);

/* Whether the address is in this GPU's memory. */
int gw_cuda_has(const struct gw_cuda *c, uint64_t address);

/* All of these with the context current. Enough blocks for `warps` warps, or for that many times 32 threads. */
int gw_cuda_launch(struct gw_cuda *c, enum gw_cuda_kernel kernel, uint64_t warps, void **arguments);
/* The host's memory must stay as it is until gw_cuda_finish. */
int gw_cuda_to_device(struct gw_cuda *c, gw_cu_ptr to, const void *from, uint64_t bytes);
int gw_cuda_to_host(struct gw_cuda *c, void *to, gw_cu_ptr from, uint64_t bytes);
int gw_cuda_copy(struct gw_cuda *c, gw_cu_ptr to, gw_cu_ptr from, uint64_t bytes);
/* Waits for all copies and launches, even if `err` is an error. Returns the first error. */
int gw_cuda_finish(struct gw_cuda *c, int err);

static inline uint64_t gw_cuda_aligned(uint64_t bytes)
{
	return (bytes + 7) / 8 * 8;
}

/* --- memory.c. No copy or launch may be pending on a room that grows or is freed. --- */

/* How many bytes Godwit may hold in all, kept changes included. */
int gw_cuda_allowance(struct gw_cuda *c, uint64_t *bytes);
/* How many more bytes Godwit may allocate. */
int gw_cuda_spare(struct gw_cuda *c, uint64_t *bytes);
/* Gives the room as near to `wanted` bytes as it may have. GW_ENOMEM if that is less than `least`. */
int gw_cuda_room(struct gw_cuda *c, struct gw_cuda_room *r, uint64_t least, uint64_t wanted);
void gw_cuda_room_free(struct gw_cuda *c, struct gw_cuda_room *r);
void gw_cuda_lists_free(struct gw_cuda *c);
int gw_cuda_host_results(struct gw_cuda *c);
void gw_cuda_host_results_free(struct gw_cuda *c);
/* Frees the kept blocks that are newer than `last`, which may be NULL. */
void gw_cuda_blocks_free(struct gw_cuda *c, const struct gw_cuda_block *last);
/* Like gw_cuda_room, for c->work. A list that is in the way is freed, and copied again when it is next used. */
int gw_cuda_work(struct gw_cuda *c, uint64_t least, uint64_t wanted);
void gw_cuda_work_done(struct gw_cuda *c);
/* Gives c->host at least that size. */
int gw_cuda_host_room(struct gw_cuda *c, uint64_t bytes);
void gw_cuda_host_room_free(struct gw_cuda *c);
/* Frees what was kept for more batches. It is called without the context. */
int gw_cuda_end_staging(struct gw_cuda *c);
/* Frees c->work, and c->host unless it is worth keeping for the next step. */
void gw_cuda_work_free(struct gw_cuda *c);

/* --- windows.c. Windows are checked and not empty. `layout` is what gw_cuda_put_layout has returned. --- */

uint64_t gw_cuda_layout_bytes(const struct gw_dev_window *w);
/* Returns the address that the window's layout will have when c->host is copied to `to`, or 0 if it has none. A new one is written to
 * c->host at *offset, which advances. The window must outlive `batch`. */
gw_cu_ptr gw_cuda_put_layout(struct gw_cuda *c, gw_cu_ptr to, struct gw_dev_shapes *batch, const struct gw_dev_window *w,
			     uint64_t *offset);
struct gw_kernel_window gw_cuda_window(const struct gw_dev_window *w, const struct gw_dev_mem *mem);
/* Adds to three words at `sum`: two lanes, and a count like that of gw_kernel_target.odd. */
int gw_cuda_print_window(struct gw_cuda *c, const struct gw_dev_window *w, const struct gw_dev_mem *mem,
			 gw_cu_ptr layout, gw_cu_ptr sum);
/* Runs the n gatherings that lie at this offset of both c->host and the work memory. */
int gw_cuda_gather_all(struct gw_cuda *c, uint64_t offset, uint64_t n);

/* --- kept.c --- */

/* What the decoder has left in the work memory. Tile i of the batch is number numbers[i] of both arrays. */
struct gw_cuda_decoded {
	struct gw_dev_tile *tiles;
	struct gw_dev_kept_tile *kept;
	const uint32_t *numbers;
	uint32_t count;
	const struct gw_dev_mem *mem;
	gw_cu_ptr data, table, earlier; /* as in gw_kernel_out */
	uint64_t data_bytes, runs;
};

/* Adds a block, even if it fails, and fills in the tiles' results. It overwrites c->host. */
int gw_cuda_keep_batch(struct gw_cuda *c, const struct gw_cuda_decoded *batch);
/* Describes the kept blocks in c->lists, and writes their table if `table` is not NULL. */
void gw_cuda_list_blocks(struct gw_cuda *c, struct gw_kernel_kept *table);
/* Both are for the blocks of the list that is placed. The second adds the results of the launches to *found. */
int gw_cuda_launch_kept(struct gw_cuda *c, int pass);
int gw_cuda_add_kept(const struct gw_cuda *c, struct gw_list_found *found);

/* Functions of the row: lists.c, reads.c, tiles.c, memory.c. */
int gw_cuda_read(void *dev, struct gw_dev_read *reads, size_t n, const struct gw_dev_mem *mem, uint32_t segments);
void gw_cuda_rest(void *dev);
int gw_cuda_check(void *dev, const struct gw_list_header *list, const struct gw_dev_mem *mem, uint32_t segments,
		  struct gw_list_found *found);
int gw_cuda_write(void *dev, const struct gw_list_header *list, const struct gw_dev_mem *mem, uint32_t segments,
		  int flags, struct gw_list_found *found);
int gw_cuda_print(void *dev, const struct gw_dev_window *w, const struct gw_dev_mem *mem, uint32_t segments,
		  uint64_t lane[2]);
int gw_cuda_gather(void *dev, const struct gw_dev_window *w, const struct gw_dev_mem *mem, uint32_t segments,
		   void *out);
int gw_cuda_decode(void *dev, struct gw_dev_tile *tiles, uint32_t n,
		   const struct gw_dev_mem *mem, uint32_t segments, struct gw_list_mem out,
		   const struct gw_list_header **changes);

int gw_cuda_keep(void *dev, const struct gw_dev_keeping *keeping, struct gw_dev_tile *tiles, uint32_t n,
		 const struct gw_dev_mem *mem, uint32_t segments, struct gw_list_mem out,
		 const struct gw_list_header **changes);

/* CUresult to error. said: with what failed, and the driver's own words. */
int gw_cuda_error(int result);
int gw_cuda_said(const struct gw_cu_driver *d, int result, const char *what, struct gw_diag *why);

#endif
