/* The job that receives, decrypts and decompresses. Functions that return text say why the tunnel must end, or NULL. */
#include <errno.h>
#include <string.h>

#include "base/num.h"
#include "daemon/tunnel/tunnel_inside.h"

enum { READ_BYTES = 2 * (GW_RECORD_HEAD + GW_RECORD_MAX) };

/* Links small data to the stream's earlier ones, so that its owner gets them in one call. */
static void join(struct gw_tunnel_reader *r, struct gw_tunnel_stream *s, struct gw_tunnel_item *item)
{
	if (s->reader.round == r->round && s->reader.joined_bytes + item->n <= GW_TUNNEL_FRAME_MAX) {
		((struct gw_tunnel_item *)(r->items.p + s->reader.last_item))->next = (uint32_t)r->items.n;
		item->kind = 0;
	} else {
		s->reader.round = r->round;
		s->reader.joined_bytes = 0;
	}
	s->reader.last_item = r->items.n;
	s->reader.joined_bytes += item->n;
}

/* Chunks are decoded even if their stream has been closed, since the other side counts on their being in the cache. */
static const char *read_data(struct gw_tunnel_reader *r, struct gw_tunnel_codec *codec, const struct gw_tunnel_frame *f,
			     struct gw_tunnel_item *item)
{
	const struct gw_bytes frame = {f->p, f->n};
	uint8_t *to = (uint8_t *)(item + 1);
	struct gw_tunnel_stream *s;
	size_t n = 0;
	int err = f->kind == GW_FRAME_CHUNKS ? gw_decode_chunks(codec, &r->cache, frame, to, &n) : 0;

	pthread_mutex_lock(&r->t->lock);
	s = gw_map_get(&r->t->streams, &f->stream, sizeof f->stream);
	if (s && f->kind == GW_FRAME_EVENT)
		err = gw_decode_event(codec, &s->reader.last_event, frame, to, &n);
	r->record_expanded += n;
	item->n += (uint32_t)n;
	item->kind = s ? GW_FRAME_DATA : 0;
	if (s && !err && r->record_expanded <= GW_TUNNEL_EXPANDED_RECORD_MAX)
		join(r, s, item);
	pthread_mutex_unlock(&r->t->lock);
	r->events += f->kind != GW_FRAME_CHUNKS && item->n < GW_TUNNEL_FRAME_MAX;
	if (err)
		return err == GW_ENOMEM ? "out of memory" : "a compressed frame is malformed";
	return r->record_expanded > GW_TUNNEL_EXPANDED_RECORD_MAX ? "a record expands to more than 1 MiB" : NULL;
}

static const char *read_open(struct gw_tunnel *t, uint32_t id)
{
	const char *wrong = "the other side may not open that stream";

	pthread_mutex_lock(&t->lock);
	if (t->hooks.opened && !gw_map_get(&t->streams, &id, sizeof id))
		wrong = gw_stream_new(t, id) ? NULL : "out of memory";
	pthread_mutex_unlock(&t->lock);
	return wrong;
}

static const char *read_limit(struct gw_tunnel_reader *r, const struct gw_tunnel_frame *f)
{
	if (f->n < GW_TUNNEL_LIMITS_BYTES || gw_le64(f->p + GW_TUNNEL_LIMIT_AT) > r->t->cache_bytes)
		return "the other side wants more memory for chunks than it was offered";
	gw_chunk_cache_set_limit(&r->cache, gw_le64(f->p + GW_TUNNEL_LIMIT_AT));
	return NULL;
}

static const char *read_frame(struct gw_tunnel_reader *r, struct gw_tunnel_codec *codec)
{
	struct gw_tunnel_item *item = (struct gw_tunnel_item *)(r->items.p + r->items.n);
	const char *wrong = NULL;
	struct gw_tunnel_frame f;
	int is_compressed;

	if (gw_tunnel_frame_read(&f, r->in.p + r->in.at, r->record_left))
		return "a frame is malformed";
	r->in.at += GW_TUNNEL_FRAME_HEAD + f.n;
	r->record_left -= GW_TUNNEL_FRAME_HEAD + f.n;
	gw_tunnel_count_frame(r->t->shared, f.stream, f.n, &r->is_counted);
	is_compressed = f.kind == GW_FRAME_CHUNKS || f.kind == GW_FRAME_EVENT;
	*item = (struct gw_tunnel_item){.kind = f.kind, .id = f.stream, .n = is_compressed ? 0 : (uint32_t)f.n};
	memcpy(item + 1, f.p, item->n);
	if (is_compressed || f.kind == GW_FRAME_DATA)
		wrong = read_data(r, codec, &f, item);
	else if (f.kind == GW_FRAME_OPEN)
		wrong = read_open(r->t, f.stream);
	else if (f.kind == GW_FRAME_LIMITS)
		wrong = read_limit(r, &f);
	else if (f.kind == GW_FRAME_MESSAGE)
		r->round++; /* No token may overtake the state that announces its version. */
	if (!wrong)
		r->items.n += sizeof *item + item->n;
	return wrong;
}

/* Returns whether a whole record was there. */
static int open_record(struct gw_tunnel_reader *r)
{
	size_t n;
	const int err =
		r->in.p ? gw_record_open(&r->key, r->in.p + r->in.at, gw_gate_bytes_left(&r->in), &n) : GW_EAGAIN;

	if (err && err != GW_EAGAIN)
		r->broken = "a record was altered on its way";
	if (!err) {
		r->in.at += GW_RECORD_HEAD;
		r->record_left = n;
		r->record_expanded = 0;
		r->is_counted = 0;
	}
	return err != GW_EAGAIN;
}

/* Returns whether the socket may have more. */
static int receive(struct gw_tunnel_reader *r, size_t most)
{
	const ssize_t got = gw_gate_bytes_reserve(&r->in, most) ? -1 : recv(r->t->fd, r->in.p + r->in.n, most, 0);

	if (!got)
		r->broken = "the other side closed the connection";
	if (got < 0 && errno != EAGAIN && errno != EINTR)
		r->broken = errno == ENOMEM ? "out of memory" : "the connection broke";
	if (got <= 0)
		return 0;
	r->in.n += (size_t)got;
	r->t->shared->wire_bytes += (size_t)got;
	return (size_t)got == most;
}

/* A few bytes may stand for very many, so it stops when it has decoded enough, even within a record. */
int gw_tunnel_read(struct gw_job *job, unsigned worker)
{
	struct gw_tunnel_reader *r = (struct gw_tunnel_reader *)job;
	struct gw_tunnel_codec *codec = gw_tunnel_codec_of(r->t->shared, worker);
	const size_t most = worker == GW_TUNNEL_ON_LOOP ? GW_TUNNEL_SMALL_BYTES : GW_TUNNEL_JOB_BYTES;
	size_t asked = 0;

	r->round++;
	r->events = 0;
	r->has_more = 1;
	if (!codec ||
	    gw_gate_bytes_reserve(&r->items, most + sizeof(struct gw_tunnel_item) + GW_TUNNEL_EXPANDED_FRAME_MAX))
		r->broken = "out of memory";
	while (!r->broken && r->items.n < most) {
		if (r->record_left) {
			r->broken = read_frame(r, codec);
		} else if (!open_record(r)) {
			if (!r->has_more || asked >= most)
				break;
			r->has_more = receive(r, gw_min_u64(most, READ_BYTES));
			asked += READ_BYTES;
		}
	}
	if (!gw_gate_bytes_left(&r->in))
		gw_gate_bytes_free(&r->in);
	else if (r->items.n >= most)
		r->has_more = 1;
	return 0;
}
