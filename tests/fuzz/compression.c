/* The compressed frames of a tunnel. Any input that is decoded as a frame stays within the bounds on expansion and
 * memory. The input is also a script of writes on two streams and of changes to the cache's limit, all of which must
 * arrive unchanged. */
#include "fuzz.h"

#include <assert.h>
#include <sodium.h>
#include <string.h>

#include "base/buf.h"
#include "base/rng.h"
#include "daemon/tunnel/tunnel_codec.h"

const char fuzz_name[] = "compression";

enum { SOURCE_BYTES = 128 * 1024, STEPS_MAX = 12 };

static struct gw_tunnel_codec *codec;
static uint8_t source[SOURCE_BYTES + GW_CODEC_INPUT_MAX], decoded[GW_TUNNEL_EXPANDED_FRAME_MAX];
static struct gw_chunk_index sent;
static struct gw_chunk_cache received;

/* It has noise, small 32-bit numbers, some of those in base64, a list of numbers and zeros. */
static void make_source(void)
{
	uint64_t seed = 1;

	for (size_t i = 0; i < 3 * SOURCE_BYTES / 4; i++)
		source[i] = i < SOURCE_BYTES / 4 || i % 4 == 0 ? (uint8_t)gw_splitmix64(&seed) : 0;
	for (size_t i = 3 * SOURCE_BYTES / 4; i < 7 * SOURCE_BYTES / 8; i++)
		source[i] = i % 6 ? (uint8_t)('0' + gw_splitmix64(&seed) % 10) : ',';
	(void)sodium_bin2base64((char *)source + SOURCE_BYTES / 2, SOURCE_BYTES / 4, source + SOURCE_BYTES / 4,
				SOURCE_BYTES / 6, sodium_base64_VARIANT_ORIGINAL);
}

/* The cache has the chunks 0 to 2, which are filled with 'a', 'b' and 'c', and no room for another. */
static int decode(struct gw_bytes frame, size_t *n)
{
	struct gw_chunk_cache cache;
	uint8_t chunk[GW_CHUNK_MAX];
	int err;

	gw_chunk_cache_init(&cache, 0);
	gw_chunk_cache_set_limit(&cache, 3 * (sizeof chunk + GW_CHUNK_OVERHEAD));
	for (uint64_t i = 0; i < 3; i++) {
		memset(chunk, 'a' + (int)i, sizeof chunk);
		assert(gw_chunk_cache_add(&cache, (struct gw_chunk_key){{i}}, chunk, sizeof chunk));
	}
	err = gw_decode_chunks(codec, &cache, frame, decoded, n);
	assert((err || *n <= GW_TUNNEL_EXPANDED_FRAME_MAX) && cache.used_bytes <= cache.limit_bytes);
	gw_chunk_cache_free(&cache);
	return err;
}

/* The worked bytes of proto/POOL.md, and the frames just within and beyond the bound. */
static void check_examples(void)
{
	static const uint8_t example[] = "\x05\x01\x0c\x00\x28\xb5\x2f\xfd\x20\x06\x31\x00\x00godwit";
	static const uint8_t numbers[] =
		"\x22\x01\x00\x01\x22\x01\x00\x00\x28\xb5\x2f\xfd\x20\x04\x21\x00\x00\x01\x02\x03\x10";
	static const uint8_t seven[] = {7, 0, 7, 0, 3, 0, 0}, eight[] = {7, 0, 7, 0, 5, 0, 0}, unknown[] = {3, 3, 0};
	size_t n;

	assert(!decode((struct gw_bytes){example, sizeof example - 1}, &n) && n == 2 * GW_CHUNK_MAX + 6);
	assert(decoded[0] == 'b' && !memcmp(decoded + n - 7, "cgodwit", 7));
	assert(!decode((struct gw_bytes){numbers, sizeof numbers - 1}, &n));
	assert(n == 17 && !memcmp(decoded, "\"AQAAAAIAAAADAQAA", n));
	assert(!decode((struct gw_bytes){seven, sizeof seven}, &n) && n == GW_TUNNEL_EXPANDED_FRAME_MAX);
	assert(decode((struct gw_bytes){eight, sizeof eight}, &n));
	assert(decode((struct gw_bytes){unknown, sizeof unknown}, &n));
}

struct stream {
	struct gw_chunked_body body;
	struct gw_gate_bytes last_sent, last_received;
	struct gw_gate_bytes expected; /* written, and not yet received */
};

static void pass(struct stream *s, struct gw_bytes in, int is_event, int holds_tail)
{
	struct gw_bytes frame;
	size_t expanded = in.n, n;

	assert(!gw_gate_bytes_add(&s->expected, in.p, in.n));
	if (is_event) {
		assert(!gw_encode_event(codec, &s->last_sent, in, &frame));
		assert(!gw_decode_event(codec, &s->last_received, frame, decoded, &n));
	} else {
		assert(!gw_encode_chunks(codec, &sent, &s->body, in, holds_tail, &frame, &expanded));
		assert(!gw_decode_chunks(codec, &received, frame, decoded, &n));
	}
	assert(frame.n <= GW_TUNNEL_COMPRESSED_FRAME_MAX && n == expanded && n <= gw_gate_bytes_left(&s->expected));
	assert(!n || !memcmp(decoded, s->expected.p + s->expected.at, n));
	s->expected.at += n;
	assert(gw_gate_bytes_left(&s->expected) == s->body.tail.n && (holds_tail || !s->body.tail.n));
	assert(sent.cache.used_bytes <= received.used_bytes && sent.cache.next_number == received.next_number);
}

/* A step has five bytes: flags, and an offset in the source and a length. */
static void run_script(struct gw_rd r)
{
	struct stream streams[2] = {0};
	int is_index_short = 0;

	gw_chunk_index_init(&sent, 1);
	gw_chunk_cache_init(&received, 2);
	for (unsigned i = 0; i < STEPS_MAX && gw_rd_left(&r) >= 5; i++) {
		const uint8_t flags = gw_rd_u8(&r);
		const size_t at = 2 * (size_t)gw_rd_u16(&r), n = gw_rd_u16(&r) % (GW_CODEC_INPUT_MAX + 1);
		struct stream *s = &streams[flags & 1];

		if (flags & 8) {
			is_index_short |= flags & 16;
			gw_chunk_index_set_limits(&sent, at, flags & 16 ? n % 32 : UINT32_MAX);
			gw_chunk_cache_set_limit(&received, at);
		}
		if (!(flags & 8))
			pass(s, (struct gw_bytes){source + at, n},
			     (flags & 4) && n && n <= GW_TUNNEL_FRAME_MAX && !s->body.tail.n, (flags & 2) != 0);
		assert(is_index_short || sent.cache.used_bytes == received.used_bytes);
	}
	for (unsigned i = 0; i < 2; i++)
		pass(&streams[i], (struct gw_bytes){0}, 0, 0);
	for (unsigned i = 0; i < 2; i++) {
		gw_gate_bytes_free(&streams[i].body.tail);
		gw_gate_bytes_free(&streams[i].last_sent);
		gw_gate_bytes_free(&streams[i].last_received);
		gw_gate_bytes_free(&streams[i].expected);
	}
	gw_chunk_cache_free(&sent.cache);
	gw_chunk_cache_free(&received);
}

int LLVMFuzzerTestOneInput(const uint8_t *p, size_t n)
{
	struct gw_gate_bytes previous = {0};
	struct gw_rd script;
	size_t decoded_n;

	if (!codec) {
		codec = gw_tunnel_codec_new();
		assert(codec);
		make_source();
		check_examples();
	}
	(void)decode((struct gw_bytes){p, n}, &decoded_n);
	assert(!gw_gate_bytes_add(&previous, source, 256));
	assert(gw_decode_event(codec, &previous, (struct gw_bytes){p, n}, decoded, &decoded_n) ||
	       decoded_n <= GW_TUNNEL_FRAME_MAX);
	gw_gate_bytes_free(&previous);
	gw_rd_init(&script, p, n);
	run_script(script);
	return 0;
}
