/* The compressed frames of a tunnel. Any input that is decoded as a frame stays within the bounds on expansion and
 * memory. The input is also a script of writes on two streams and of changes to the cache's limit, all of which must
 * arrive unchanged. */
#include "fuzz.h"

#include <assert.h>
#include <string.h>

#include "base/buf.h"
#include "base/rng.h"
#include "daemon/tunnel/tunnel_codec.h"

const char fuzz_name[] = "compression";

enum { SOURCE_BYTES = 128 * 1024, STEPS_MAX = 12 };

static struct gw_tunnel_codec *codec;
static uint8_t source[SOURCE_BYTES + GW_CODEC_INPUT_MAX];

/* It has noise, small 32-bit numbers and zeros. */
static void make_source(void)
{
	uint64_t seed = 1;

	for (size_t i = 0; i < 3 * SOURCE_BYTES / 4; i++)
		source[i] = i < SOURCE_BYTES / 4 || i % 4 == 0 ? (uint8_t)gw_splitmix64(&seed) : 0;
}

/* The cache has the chunks 0 to 2, which are filled with 'a', 'b' and 'c', and no room for another. */
static int decode(struct gw_bytes frame, uint8_t **p, size_t *n)
{
	struct gw_chunk_cache cache;
	uint8_t chunk[GW_CHUNK_MAX];
	int err;

	gw_chunk_cache_init(&cache, 0);
	gw_chunk_cache_set_limit(&cache, 3 * (sizeof chunk + GW_CHUNK_OVERHEAD));
	for (uint64_t i = 0; i < 3; i++) {
		memset(chunk, 'a' + (int)i, sizeof chunk);
		assert(!gw_chunk_cache_add(&cache, (struct gw_chunk_key){{i}}, chunk, sizeof chunk));
	}
	err = gw_decode_chunks(codec, &cache, frame, p, n);
	assert((err || *n <= GW_TUNNEL_EXPANDED_FRAME_MAX) && cache.used_bytes <= cache.limit_bytes);
	gw_chunk_cache_free(&cache);
	return err;
}

/* The worked bytes of proto/POOL.md, and the frames just within and beyond the bound. */
static void check_examples(void)
{
	static const uint8_t example[] = "\x05\x01\x0c\x00\x28\xb5\x2f\xfd\x20\x06\x31\x00\x00godwit";
	static const uint8_t seven[] = {7, 0, 7, 0, 3, 0, 0}, eight[] = {7, 0, 7, 0, 5, 0, 0}, unknown[] = {3, 3, 0};
	uint8_t *p;
	size_t n;

	assert(!decode((struct gw_bytes){example, sizeof example - 1}, &p, &n) && n == 2 * GW_CHUNK_MAX + 6);
	assert(p[0] == 'b' && !memcmp(p + n - 7, "cgodwit", 7));
	assert(!decode((struct gw_bytes){seven, sizeof seven}, &p, &n) && n == GW_TUNNEL_EXPANDED_FRAME_MAX);
	assert(decode((struct gw_bytes){eight, sizeof eight}, &p, &n));
	assert(decode((struct gw_bytes){unknown, sizeof unknown}, &p, &n));
}

struct stream {
	struct gw_gate_bytes tail, last_sent, last_received;
	struct gw_gate_bytes expected; /* written, and not yet received */
};

static void pass(struct stream *s, struct gw_chunk_cache caches[2], struct gw_bytes in, int is_event, int holds_tail)
{
	struct gw_bytes frame;
	size_t expanded = in.n, n;
	uint8_t *p;

	assert(!gw_gate_bytes_add(&s->expected, in.p, in.n));
	if (is_event) {
		assert(!gw_encode_event(codec, &s->last_sent, in, &frame));
		assert(!gw_decode_event(codec, &s->last_received, frame, &p, &n));
	} else {
		assert(!gw_encode_chunks(codec, &caches[0], &s->tail, in, holds_tail, &frame, &expanded));
		assert(!gw_decode_chunks(codec, &caches[1], frame, &p, &n));
	}
	assert(frame.n <= GW_TUNNEL_COMPRESSED_FRAME_MAX && n == expanded && n <= gw_gate_bytes_left(&s->expected));
	assert(!n || !memcmp(p, s->expected.p + s->expected.at, n));
	s->expected.at += n;
	assert(gw_gate_bytes_left(&s->expected) == s->tail.n && (holds_tail || !s->tail.n));
	assert(caches[0].used_bytes == caches[1].used_bytes && caches[0].next_number == caches[1].next_number);
}

/* A step has five bytes: flags, and an offset in the source and a length. */
static void run_script(struct gw_rd r)
{
	struct gw_chunk_cache caches[2];
	struct stream streams[2] = {0};

	gw_chunk_cache_init(&caches[0], 1);
	gw_chunk_cache_init(&caches[1], 2);
	for (unsigned i = 0; i < STEPS_MAX && gw_rd_left(&r) >= 5; i++) {
		const uint8_t flags = gw_rd_u8(&r);
		const size_t at = 2 * (size_t)gw_rd_u16(&r), n = gw_rd_u16(&r) % (GW_CODEC_INPUT_MAX + 1);
		struct stream *s = &streams[flags & 1];

		for (unsigned side = 0; (flags & 8) && side < 2; side++)
			gw_chunk_cache_set_limit(&caches[side], at);
		if (!(flags & 8))
			pass(s, caches, (struct gw_bytes){source + at, n},
			     (flags & 4) && n && n <= GW_TUNNEL_FRAME_MAX && !s->tail.n, flags & 2);
	}
	for (unsigned i = 0; i < 2; i++)
		pass(&streams[i], caches, (struct gw_bytes){0}, 0, 0);
	for (unsigned i = 0; i < 2; i++) {
		gw_gate_bytes_free(&streams[i].tail);
		gw_gate_bytes_free(&streams[i].last_sent);
		gw_gate_bytes_free(&streams[i].last_received);
		gw_gate_bytes_free(&streams[i].expected);
		gw_chunk_cache_free(&caches[i]);
	}
}

int LLVMFuzzerTestOneInput(const uint8_t *p, size_t n)
{
	struct gw_gate_bytes previous = {0};
	struct gw_rd script;
	uint8_t *decoded;
	size_t decoded_n;

	if (!codec) {
		codec = gw_tunnel_codec_new();
		assert(codec);
		make_source();
		check_examples();
	}
	(void)decode((struct gw_bytes){p, n}, &decoded, &decoded_n);
	assert(!gw_gate_bytes_add(&previous, source, 256));
	assert(gw_decode_event(codec, &previous, (struct gw_bytes){p, n}, &decoded, &decoded_n) ||
	       decoded_n <= GW_TUNNEL_FRAME_MAX);
	gw_gate_bytes_free(&previous);
	gw_rd_init(&script, p, n);
	run_script(script);
	return 0;
}
