#include "daemon/attach/reader.h"

#include <pthread.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/arena.h"
#include "base/buf.h"
#include "base/num.h"
#include "engine/map.h"
#include "base/stall.h"
#include "engine/remote.h"
#include "io/os/sockets/memfd.h"
#include "io/os/sockets/seqpacket.h"
#include "wire/codec.h"

enum {
	ROOM_BYTES = GW_TILE_ELEMENTS_MAX * 8, /* the largest tile, so that staging asks once for each */
	FRAME_BYTES = 1024,
	KEPT_BYTES = GW_DEV_BATCH_BYTES, /* of the room; otherwise every step would wait for fresh pages */
	ANSWER_MS = GW_ENGINE_STEP_NS / 1000000, /* A read from a GPU may wait behind a step. */
};

enum { PRINT = 1, GATHER = 2 };

struct reader {
	pthread_mutex_t turn;
	int fd;
	struct gw_shm room;
	int lost; /* an answer did not come: the next one might be the one before */
};

static int say(struct reader *r, const struct gw_msg *m)
{
	struct gw_wr w;
	int err;

	gw_wr_init(&w, FRAME_BYTES);
	err = gw_msg_encode(m, &w);
	if (!err)
		err = gw_seq_send(r->fd, w.p, w.n, NULL, 0); /* one request at a time always has room */
	gw_wr_free(&w);
	return err;
}

static int hear(struct reader *r, struct gw_m_eng_was_read *answer)
{
	uint8_t frame[FRAME_BYTES];
	struct gw_arena arena;
	size_t n, nfds;
	struct gw_msg m;
	int err = gw_seq_wait(r->fd, 0, ANSWER_MS);

	gw_arena_init(&arena, FRAME_BYTES);

	if (!err)
		err = gw_seq_recv(r->fd, frame, sizeof frame, &n, NULL, 0, &nfds);
	if (!err)
		err = gw_msg_decode(frame, n, &arena, &m);
	if (!err && m.type != GW_MSG_eng_was_read)
		err = GW_EMALFORMED;
	if (!err)
		*answer = m.u.eng_was_read;
	gw_arena_reset(&arena);
	return err;
}

/* An error of the engine side's is one of ours to know. */
static int error_of(int64_t err)
{
	return err == GW_EUNPROVEN || err == GW_EINVAL || err == GW_ENOMEM ? (int)err : err ? GW_EDEVICE : 0;
}

/* The caller has the turn. */
static int exchange(struct reader *r, const struct gw_msg *m, struct gw_m_eng_was_read *answer)
{
	int err = r->lost ? GW_ECLOSED : say(r, m);

	if (!err)
		err = hear(r, answer);
	r->lost = err != 0;
	return err ? err : error_of(answer->err);
}

/* Bits go to `out`, where it is not NULL, before another thread's turn. */
static int ask(struct reader *r, const struct gw_dev_window *w, uint8_t *out, struct gw_m_eng_was_read *answer)
{
	struct gw_msg m = {.type = GW_MSG_eng_read};
	int err;

	m.u.eng_read = (struct gw_m_eng_read){
		.op = out ? GATHER : PRINT,
		.segment = w->segment,
		.width = (uint8_t)w->width,
		.base = w->base,
		.row_pitch = w->row_pitch,
		.col_pitch = w->col_pitch,
		.rows = w->rows,
		.cols = w->cols,
		.row0 = w->row0,
		.col0 = w->col0,
		.tensor_cols = w->tensor_cols,
		.layout = w->layout ? w->layout->number : 0,
		.from_row = w->from[0],
		.from_col = w->from[1],
	};
	pthread_mutex_lock(&r->turn);
	err = exchange(r, &m, answer);
	if (!err && out)
		memcpy(out, r->room.p, w->rows * w->cols * w->width);
	pthread_mutex_unlock(&r->turn);
	return err;
}

static int reader_print(void *dev, const struct gw_dev_window *w, const struct gw_dev_mem *mem, uint32_t segments,
			uint64_t lane[2])
{
	struct gw_m_eng_was_read answer;
	int err = gw_dev_window_check(w, mem, segments);

	if (!err)
		err = ask(dev, w, NULL, &answer);
	if (err)
		return err;
	lane[0] += answer.lane0;
	lane[1] += answer.lane1;
	return 0;
}

/* In pieces that fit into the memory: whole rows, or parts of one. */
static int reader_gather(void *dev, const struct gw_dev_window *w, const struct gw_dev_mem *mem, uint32_t segments,
			 void *out)
{
	uint64_t most = ROOM_BYTES / w->width, cols = gw_min_u64(w->cols, most), rows = cols ? most / cols : 0;
	struct gw_m_eng_was_read answer;
	uint8_t *to = out;
	int err = gw_dev_window_check(w, mem, segments);

	for (uint64_t r = 0; !err && cols && r < w->rows; r += rows)
		for (uint64_t c = 0; !err && c < w->cols; c += cols) {
			struct gw_dev_window part = gw_window_part(w, r, gw_min_u64(rows, w->rows - r), c,
								   gw_min_u64(cols, w->cols - c));

			err = ask(dev, &part, to, &answer);
			to += part.rows * part.cols * w->width;
		}
	return err;
}

/* Takes the turn. The request is written straight into the room, so it cannot grow and is not freed. */
static struct gw_wr begin_batch(struct reader *r)
{
	pthread_mutex_lock(&r->turn);
	return (struct gw_wr){.p = r->room.p, .cap = r->room.n, .max = r->room.n};
}

/* Afterwards, the batch ends where the answer does. */
static int send_batch(struct reader *r, struct gw_wr *batch)
{
	const struct gw_msg m = {.type = GW_MSG_eng_batch, .u.eng_batch.bytes = batch->n};
	struct gw_m_eng_was_read answer = {0};
	const int err = batch->err ? batch->err : exchange(r, &m, &answer);

	batch->n = answer.bytes;
	return !err && answer.bytes > r->room.n ? GW_EMALFORMED : err;
}

static int reader_read(void *dev, struct gw_dev_read *reads, size_t n, const struct gw_dev_mem *mem, uint32_t segments)
{
	struct reader *r = dev;
	struct gw_wr batch = begin_batch(r);
	int err;

	(void)mem, (void)segments;
	gw_remote_ask_read(&batch, reads, n);
	err = send_batch(r, &batch);
	err = err ? err : gw_remote_take_read(batch.p, batch.n, reads, n);
	(void)madvise((uint8_t *)r->room.p + KEPT_BYTES, r->room.n - KEPT_BYTES, MADV_REMOVE);
	pthread_mutex_unlock(&r->turn);
	return err;
}

/* Sends a request about tiles. Its answer does not overwrite it. */
static int send_tiles(struct reader *r, struct gw_wr *batch, struct gw_bytes *answer)
{
	const size_t start = gw_remote_answer_start(batch->n);
	const int err = send_batch(r, batch);

	if (err || batch->n < start)
		return err ? err : GW_ETRUNC;
	*answer = (struct gw_bytes){batch->p + start, batch->n - start};
	return 0;
}

static int reader_decode(void *dev, struct gw_dev_tile *tiles, uint32_t n,
			 const struct gw_dev_mem *mem, uint32_t segments, struct gw_list_mem out,
			 const struct gw_list_header **changes)
{
	struct reader *r = dev;
	struct gw_wr batch = begin_batch(r);
	struct gw_bytes answer;
	int err;

	(void)mem, (void)segments;
	gw_remote_ask_decode(&batch, tiles, n);
	err = send_tiles(r, &batch, &answer);
	if (!err)
		err = gw_remote_take_decode(answer.p, answer.n, tiles, n, out, changes);
	pthread_mutex_unlock(&r->turn);
	return err;
}

static int reader_keep(void *dev, const struct gw_dev_keeping *keeping, struct gw_dev_tile *tiles, uint32_t n,
		       const struct gw_dev_mem *mem, uint32_t segments, struct gw_list_mem out,
		       const struct gw_list_header **changes)
{
	struct reader *r = dev;
	struct gw_wr batch = begin_batch(r);
	struct gw_bytes answer;
	int err;

	(void)mem, (void)segments;
	gw_remote_ask_keep(&batch, keeping, tiles, n, out.grow != NULL);
	err = send_tiles(r, &batch, &answer);
	if (!err)
		err = gw_remote_take_keep(answer.p, answer.n, keeping, tiles, n, out, changes);
	pthread_mutex_unlock(&r->turn);
	return err;
}

static int reader_check(void *dev, const struct gw_list_header *list, const struct gw_dev_mem *mem, uint32_t segments,
			struct gw_list_found *found)
{
	(void)dev, (void)list, (void)mem, (void)segments, (void)found;
	return GW_ESTATE;
}

static int reader_write(void *dev, const struct gw_list_header *list, const struct gw_dev_mem *mem, uint32_t segments,
			int to_new, struct gw_list_found *found)
{
	(void)dev, (void)list, (void)mem, (void)segments, (void)to_new, (void)found;
	return GW_ESTATE;
}

static void reader_close(void *dev)
{
	struct reader *r = dev;

	(void)close(r->fd);
	gw_shm_unmap(&r->room);
	pthread_mutex_destroy(&r->turn);
	free(r);
}

static const struct gw_device_ops reader_ops = {"engine",      reader_check, reader_write, reader_print,
						reader_gather, NULL,         reader_close, NULL,         NULL,
						NULL};
static const struct gw_device_ops batch_ops = {"engine",      reader_check, reader_write, reader_print, reader_gather,
					       reader_decode, reader_close, reader_read,  NULL,         reader_keep};

void gw_reader_end(const struct gw_device *reader)
{
	(void)shutdown(((struct reader *)reader->dev)->fd, SHUT_RDWR);
}

int gw_reader_new(struct gw_device *out, int batches, int fds[2], uint64_t *bytes)
{
	struct reader *r = calloc(1, sizeof *r);
	int pair[2], err;

	if (!r)
		return GW_ENOMEM;
	*bytes = batches ? GW_REMOTE_ROOM_BYTES : ROOM_BYTES;
	err = gw_shm_new("godwit-read", *bytes, &fds[1], &r->room);
	if (err)
		goto err0;
	err = gw_seq_pair(pair);
	if (err)
		goto err1;
	(void)pthread_mutex_init(&r->turn, NULL);
	r->fd = pair[0];
	fds[0] = pair[1];
	*out = (struct gw_device){batches ? &batch_ops : &reader_ops, r};
	return 0;
err1:
	gw_shm_unmap(&r->room);
	(void)close(fds[1]);
err0:
	free(r);
	return err;
}
