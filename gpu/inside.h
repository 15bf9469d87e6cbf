/* What the files of the CUDA row share: cuda.c (opening it, and the driver), lists.c, windows.c, tiles.c, share.c. */
#ifndef GW_GPU_INSIDE_H
#define GW_GPU_INSIDE_H

#include <pthread.h>

#include "gpu/driver.h"
#include "patch/device/apply.h"

enum gw_cuda_kernel {
	GW_CUDA_WRITE,
	GW_CUDA_CHECK,
	GW_CUDA_PRINT,
	GW_CUDA_PRINT_COLUMNS,
	GW_CUDA_PRINT_LAYOUT,
	GW_CUDA_GATHER,
	GW_CUDA_GATHER_LAYOUT,
	GW_CUDA_DECODE,
	GW_CUDA_KERNELS
};

/* Memory that is kept from one call to the next; what is in it is not. */
struct gw_cuda_room {
	gw_cu_ptr at;
	uint64_t bytes;
};

/* The list that was used last. */
struct gw_cuda_lists {
	const struct gw_list_header *list; /* NULL for none */
	uint64_t bytes, check[2];
	struct gw_dev_mem *mem; /* the segments it was checked against */
	uint32_t segments;
	int nibbles;  /* it has runs of half bytes */
	int streamed; /* there is no room for it on the device */
	struct gw_cuda_room on_device, mem_at, lots;
	uint8_t *pinned;  /* the host's side of lots, … */
	size_t lot_bytes; /* … which are two of so many bytes */
};

struct gw_cuda {
	struct gw_cu_driver driver;
	int owns_driver, ordinal, device;
	pthread_mutex_t turn; /* held while the context is current: threads wait for each other */
	gw_cu_context context;
	gw_cu_module module;
	gw_cu_function kernels[GW_CUDA_KERNELS];
	gw_cu_stream stream;
	gw_cu_ptr keys;			 /* offset keys of both lanes */
	gw_cu_ptr results;		 /* struct gw_kernel_found, or two lanes and a count */
	struct gw_cuda_room tables[2];	 /* parts of a layout's tables */
	struct gw_cuda_room tiles, work; /* decode */
	struct gw_cuda_lists lists;
};

/* The context becomes current for this thread, and after it what was before. */
int gw_cuda_enter(struct gw_cuda *c);
void gw_cuda_leave(struct gw_cuda *c);

/* All of these with the context current. Enough blocks for `warps` warps, or for that many times 32 threads. */
int gw_cuda_launch(struct gw_cuda *c, enum gw_cuda_kernel kernel, uint64_t warps, void **arguments);
int gw_cuda_wait(struct gw_cuda *c);
/* At least so many bytes. */
int gw_cuda_room(struct gw_cuda *c, struct gw_cuda_room *r, uint64_t bytes);
void gw_cuda_room_free(struct gw_cuda *c, struct gw_cuda_room *r);

/* Functions of the row: lists.c, windows.c, tiles.c. */
int gw_cuda_check(void *dev, const struct gw_list_header *list, const struct gw_dev_mem *mem, uint32_t segments,
		  struct gw_list_found *found);
int gw_cuda_write(void *dev, const struct gw_list_header *list, const struct gw_dev_mem *mem, uint32_t segments,
		  int to_new, struct gw_list_found *found);
void gw_cuda_lists_free(struct gw_cuda *c);
int gw_cuda_print(void *dev, const struct gw_dev_window *w, const struct gw_dev_mem *mem, uint32_t segments,
		  uint64_t lane[2]);
int gw_cuda_gather(void *dev, const struct gw_dev_window *w, const struct gw_dev_mem *mem, uint32_t segments,
		   void *out);
int gw_cuda_decode(void *dev, const struct gw_model *model, struct gw_dev_tile *tiles, uint32_t n,
		   const struct gw_dev_mem *mem, uint32_t segments, struct gw_list_mem out,
		   const struct gw_list_header **changes);

/* CUresult to error. said: with what failed, and the driver's own words. */
int gw_cuda_error(int result);
int gw_cuda_said(const struct gw_cu_driver *d, int result, const char *what, struct gw_diag *why);

#endif
