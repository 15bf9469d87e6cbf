/* Reads of memory that the daemon cannot open (proto/ATTACH.md, segments of kind 4): a thread answers them while the
 * engine computes, since the attach socket is only looked at between two steps. */
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/buf.h"
#include "engine/remote.h"
#include "gpu/cuda.h"
#include "io/os/sockets/seqpacket.h"
#include "io/os/threads/thread.h"
#include "lib/object.h"
#include "wire/codec.h"

enum { FRAME_BYTES = 1024, PRINT = 1, GATHER = 2, IDLE_MS = 30000 };

static int window_of(const struct godwit_engine *e, const struct gw_m_eng_read *m, struct gw_dev_window *w)
{
	if (m->layout > e->layout_n)
		return GW_EINVAL;
	*w = (struct gw_dev_window){
		.segment = m->segment,
		.width = m->width,
		.base = m->base,
		.row_pitch = m->row_pitch,
		.col_pitch = m->col_pitch,
		.rows = m->rows,
		.cols = m->cols,
		.row0 = m->row0,
		.col0 = m->col0,
		.tensor_cols = m->tensor_cols,
		.layout = m->layout ? e->layouts[m->layout - 1] : NULL,
		.from = {m->from_row, m->from_col},
	};
	return gw_dev_window_check(w, e->mem, (uint32_t)e->segment_n);
}

static int read_window(const struct godwit_engine *e, const struct gw_m_eng_read *m, struct gw_m_eng_was_read *out)
{
	const struct gw_lib_reader *r = &e->reader;
	const struct gw_device_ops *ops = e->dev.ops;
	uint64_t lane[2] = {0, 0};
	struct gw_dev_window w;
	int err = window_of(e, m, &w);

	if (err)
		return err;
	if (m->op == PRINT) {
		err = ops->print(e->dev.dev, &w, e->mem, (uint32_t)e->segment_n, lane);
		out->lane0 = lane[0];
		out->lane1 = lane[1];
		return err;
	}
	if (m->op != GATHER || w.rows * w.cols * w.width > r->room.n) /* the check says that it fits 64 bits */
		return GW_EINVAL;
	return ops->gather(e->dev.dev, &w, e->mem, (uint32_t)e->segment_n, r->room.p);
}

static int answer(struct godwit_engine *e, const struct gw_msg *m)
{
	struct gw_msg a = {.type = GW_MSG_eng_was_read};
	const struct gw_remote_device d = {e->dev, e->mem, (uint32_t)e->segment_n, e->layouts, e->layout_n};
	struct gw_m_eng_was_read *out = &a.u.eng_was_read;
	struct gw_wr w;
	int err;

	if (m->type == GW_MSG_eng_batch) {
		out->bytes = m->u.eng_batch.bytes;
		out->err = gw_remote_answer(&d, e->reader.room.p, e->reader.room.n, &out->bytes);
	} else if (m->type == GW_MSG_eng_read) {
		out->err = read_window(e, &m->u.eng_read, out);
	} else {
		return GW_EMALFORMED;
	}
	if (out->err) /* now, because the engine's thread may not look for a long time */
		(void)gw_lib_report_fault(e, &(struct gw_diag){""});
	gw_wr_init(&w, FRAME_BYTES);
	err = gw_msg_encode(&a, &w);
	if (!err)
		err = gw_seq_send(e->reader.fd, w.p, w.n, NULL, 0);
	gw_wr_free(&w);
	return err;
}

/* A daemon that has died does not say that its staging has ended. */
static void free_work_memory(const struct godwit_engine *e)
{
	if (e->dev.ops->read)
		(void)e->dev.ops->read(e->dev.dev, NULL, 0, e->mem, (uint32_t)e->segment_n);
}

/* Until the daemon closes the socket, or gw_lib_reader_stop shuts it. */
static void *serve(void *arg)
{
	struct godwit_engine *e = arg;
	uint8_t frame[FRAME_BYTES];
	struct gw_arena arena;
	int err = 0;

	gw_arena_init(&arena, sizeof frame);
	while (!err) {
		size_t n, nfds;
		struct gw_msg m;

		if (gw_seq_wait(e->reader.fd, 0, IDLE_MS))
			free_work_memory(e);
		err = gw_seq_wait(e->reader.fd, 0, -1);
		if (!err)
			err = gw_seq_recv(e->reader.fd, frame, sizeof frame, &n, NULL, 0, &nfds);
		if (!err)
			err = gw_msg_decode(frame, n, &arena, &m);
		if (!err)
			err = answer(e, &m);
		gw_arena_reset(&arena);
	}
	(void)shutdown(e->reader.fd, SHUT_RDWR); /* whoever waits for an answer hears of it */
	free_work_memory(e);
	return NULL;
}

void gw_lib_reader_stop(struct godwit_engine *e)
{
	struct gw_lib_reader *r = &e->reader;

	if (!r->running)
		return;
	(void)shutdown(r->fd, SHUT_RDWR);
	(void)pthread_join(r->thread, NULL);
	(void)close(r->fd);
	gw_shm_unmap(&r->room);
	memset(r, 0, sizeof *r);
}

int gw_lib_reader_start(struct godwit_engine *e, const struct gw_m_eng_reader *m, int fds[2])
{
	struct gw_lib_reader *r = &e->reader;
	uint64_t bytes;
	int err = gw_memfd_check(fds[1], GW_SEAL_SIZE, SIZE_MAX / 2, &bytes, NULL);

	gw_lib_reader_stop(e);
	if (!err)
		err = gw_shm_map(fds[1], bytes, 1, &r->room);
	if (err)
		return err;
	if (e->dev.dev)
		gw_cuda_limit(e->dev, m->gpu_memory);
	r->fd = fds[0];
	err = gw_thread_start(&r->thread, "godwit-reads", serve, e);
	if (err) {
		gw_shm_unmap(&r->room);
		return err;
	}
	r->running = 1;
	fds[0] = -1; /* the thread's now */
	return 0;
}
