/* The job that compresses, encrypts and sends. */
#include <string.h>

#include "base/num.h"
#include "daemon/tunnel/tunnel_inside.h"

enum {
	SLICE_MIN = 8 * 1024,
	EVENT_MIN = 64, /* Compression would make a shorter write longer. */
};

static void seal(struct gw_tunnel_writer *w)
{
	if (w->open_at != SIZE_MAX && !w->broken)
		gw_record_seal(&w->key, w->out.p + w->open_at, w->out.n - w->open_at - GW_RECORD_HEAD);
	w->open_at = SIZE_MAX;
	w->open_expanded = 0;
}

static void add(struct gw_tunnel_writer *w, const void *p, size_t n)
{
	if (!w->broken && gw_gate_bytes_add(&w->out, p, n))
		w->broken = "out of memory";
}

static void put_frame(struct gw_tunnel_writer *w, enum gw_tunnel_frame_kind kind, uint32_t id, const void *p, size_t n)
{
	uint8_t head[GW_RECORD_HEAD] = {0};

	if (w->open_at != SIZE_MAX && w->out.n - w->open_at + GW_TUNNEL_FRAME_HEAD + n > GW_RECORD_HEAD + GW_RECORD_MAX)
		seal(w);
	if (w->open_at == SIZE_MAX) {
		w->open_at = w->out.n;
		w->is_counted = 0;
		add(w, head, GW_RECORD_HEAD);
	}
	gw_tunnel_count_frame(w->t->shared, id, n, &w->is_counted);
	gw_tunnel_frame_head(head, kind, id, n);
	add(w, head, GW_TUNNEL_FRAME_HEAD);
	add(w, p, n);
}

static void put_compressed(struct gw_tunnel_writer *w, struct gw_tunnel_stream *s, enum gw_tunnel_frame_kind kind,
			   struct gw_bytes in, int holds_tail)
{
	struct gw_bytes frame;
	size_t expanded = in.n;

	if (!w->codec || (kind == GW_FRAME_EVENT ? gw_encode_event(w->codec, &s->writer.last_event, in, &frame)
						 : gw_encode_chunks(w->codec, &w->index, &s->writer.body, in,
								    holds_tail, &frame, &expanded)))
		w->broken = "out of memory";
	if (w->broken || !expanded)
		return;
	if (w->open_expanded + expanded > GW_TUNNEL_EXPANDED_RECORD_MAX)
		seal(w);
	put_frame(w, kind, s->id, frame.p, frame.n);
	w->open_expanded += expanded;
}

static int is_compressing(const struct gw_tunnel_writer *w, const struct gw_tunnel_stream *s)
{
	return w->compresses && s->writer.is_past_head;
}

/* Sends the stream's next bytes, of which there are at most GW_TUNNEL_FRAME_MAX unless it is compressing. An HTTP head
 * is never compressed, because its length would then tell how much a prompt has in common with an API key. */
static void put_data(struct gw_tunnel_writer *w, struct gw_tunnel_stream *s, struct gw_bytes in, int is_last,
		     int is_corked)
{
	const uint8_t *head_end = s->writer.is_past_head ? NULL : memmem(in.p, in.n, "\r\n\r\n", 4);
	const int is_known = s->writer.bytes || w->t->hooks.opened, is_whole = is_last && !s->writer.body.tail.n;
	const int is_event = is_compressing(w, s) && is_whole && !is_corked && in.n <= GW_TUNNEL_FRAME_MAX;
	size_t plain = is_compressing(w, s) ? 0 : in.n;

	if (head_end && w->compresses)
		plain = (size_t)(head_end - in.p) + 4;
	if (is_whole && in.n - plain < (is_event ? EVENT_MIN : GW_CHUNK_MIN))
		plain = in.n;
	if (plain)
		put_frame(w, is_known ? GW_FRAME_DATA : GW_FRAME_OPEN, s->id, in.p, plain);
	if (plain < in.n)
		put_compressed(w, s, is_event ? GW_FRAME_EVENT : GW_FRAME_CHUNKS,
			       (struct gw_bytes){in.p + plain, in.n - plain}, !is_last || is_corked);
	s->writer.is_past_head |= head_end != NULL;
	s->writer.bytes += in.n;
	s->writer.position = w->sent + gw_gate_bytes_left(&w->out);
	w->t->shared->stream_bytes += in.n;
}

static void put_item(struct gw_tunnel_writer *w, const struct gw_tunnel_item *item)
{
	const uint8_t *p = (const uint8_t *)(item + 1);

	if (item->kind == GW_FRAME_DATA) {
		put_data(w, item->stream, (struct gw_bytes){p, item->n}, 1, item->is_corked);
		return;
	}
	if (item->kind == GW_FRAME_LIMITS)
		gw_chunk_index_set_limits(&w->index, gw_le64(p + GW_TUNNEL_LIMIT_AT), w->chunks_max);
	if (item->is_corked && item->stream->writer.body.tail.n)
		put_compressed(w, item->stream, GW_FRAME_CHUNKS, (struct gw_bytes){0}, 0);
	put_frame(w, item->kind, item->id, p, item->n);
}

static void take_turn(struct gw_tunnel_writer *w, struct gw_tunnel_turn *turn)
{
	while (!w->broken && turn->taken < turn->bytes.n && gw_gate_bytes_left(&w->out) < w->room) {
		const size_t most = is_compressing(w, turn->stream) ? GW_CODEC_INPUT_MAX : GW_TUNNEL_FRAME_MAX;
		const size_t left = turn->bytes.n - turn->taken;
		const size_t n = gw_min_u64(left, gw_min_u64(most, gw_max_u64(w->room, SLICE_MIN)));

		put_data(w, turn->stream, (struct gw_bytes){turn->bytes.p + turn->taken, n}, turn->is_last && n == left,
			 turn->is_corked);
		turn->taken += n;
	}
}

static void send_out(struct gw_tunnel_writer *w)
{
	struct gw_gate_bytes *out = &w->out;
	const size_t before = out->at;

	seal(w);
	if (!w->broken && out->n && gw_gate_bytes_send(out, w->t->fd))
		w->broken = "the connection broke";
	w->sent += out->at - before;
	w->t->shared->wire_bytes += out->at - before;
	if (!gw_gate_bytes_left(out))
		gw_gate_bytes_free(out);
}

int gw_tunnel_write(struct gw_job *job, unsigned worker)
{
	struct gw_tunnel_writer *w = (struct gw_tunnel_writer *)job;
	const struct gw_tunnel_item *item;

	w->codec = gw_tunnel_codec_of(w->t->shared, worker);
	gw_chunk_index_set_limits(&w->index, w->index.cache.limit_bytes, w->chunks_max);
	if (gw_gate_bytes_reserve(&w->out, w->turn_n ? GW_TUNNEL_JOB_BYTES / 2 : 2 * w->items.n))
		w->broken = "out of memory";
	for (size_t at = 0; at < w->items.n; at += sizeof *item + item->n) {
		item = (const struct gw_tunnel_item *)(w->items.p + at);
		put_item(w, item);
	}
	gw_gate_bytes_free(&w->items);
	for (size_t i = 0; i < w->turn_n; i++)
		take_turn(w, &w->turns[i]);
	send_out(w);
	return 0;
}
