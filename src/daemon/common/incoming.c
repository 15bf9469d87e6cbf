#include "daemon/common/incoming.h"

#include <stdlib.h>
#include <time.h>

#include "base/num.h"
#include "io/os/clock.h"
#include "patch/disk/unpack.h"

enum {
	/* The reader polls the store, so that the path of a piece does no work for it. */
	POLL_NS = 5 * 1000 * 1000,
	NS_PER_S = 1000 * 1000 * 1000,
	/* It is woken at most this many times for one object, because each round of staging looks at all tensors. */
	ROUNDS = 64,
};

static int is_verified(void *ctx, uint64_t at, uint64_t n)
{
	const struct gw_incoming *in = ctx;
	const struct gw_manifest *m = gw_object_manifest(in->view.object);
	const uint64_t first = m->tensor_table_bytes + at;

	if (at > in->view.payload_bytes || n > in->view.payload_bytes - at)
		return 0;
	for (uint64_t i = first / m->piece_bytes; i * m->piece_bytes < first + n; i++)
		if (!(in->have[(m->table_pieces + i) / 8] >> (m->table_pieces + i) % 8 & 1))
			return 0;
	return 1;
}

void gw_incoming_refresh(struct gw_incoming *in)
{
	/* The count comes first, so that it never includes a piece that the bitmap lacks. */
	in->have_count = gw_object_have_count(in->view.object);
	gw_object_have(in->view.object, in->have);
}

static int wait_for_pieces(void *ctx)
{
	struct gw_incoming *in = ctx;
	const uint32_t pieces = gw_object_pieces(in->view.object), before = in->have_count;
	const uint64_t enough = gw_min_u64(before + gw_div_up(pieces, ROUNDS), pieces);

	pthread_mutex_lock(&in->lock);
	while (in->may_wait && gw_object_have_count(in->view.object) < enough) {
		const uint64_t at_ns = gw_clock_mono_ns() + POLL_NS;
		const struct timespec until = {(time_t)(at_ns / NS_PER_S), (long)(at_ns % NS_PER_S)};

		(void)pthread_cond_timedwait(&in->woken, &in->lock, &until);
	}
	pthread_mutex_unlock(&in->lock);
	gw_incoming_refresh(in);
	return in->have_count > before && !in->arriving.cancelled ? 0 : GW_EINTR;
}

int gw_incoming_has_tail(struct gw_incoming *in, uint64_t at)
{
	return is_verified(in, at, in->view.payload_bytes - at);
}

int gw_incoming_open(struct gw_incoming *in, struct gw_pool *pool, struct gw_patch **out)
{
	if (!is_verified(in, 0, GW_UNPACK_HEADER_BYTES) ||
	    !gw_incoming_has_tail(in, gw_unpack_tables_at(in->view.payload)))
		return GW_EAGAIN;
	return gw_patch_open_on(out, in->view.payload, in->view.payload_bytes, pool, NULL);
}

void gw_incoming_stop_waiting(struct gw_incoming *in)
{
	pthread_mutex_lock(&in->lock);
	in->may_wait = 0;
	pthread_cond_signal(&in->woken);
	pthread_mutex_unlock(&in->lock);
}

void gw_incoming_cancel(struct gw_incoming *in)
{
	in->arriving.cancelled = 1;
	gw_incoming_stop_waiting(in);
}

int gw_incoming_new(struct gw_incoming **out, struct gw_object *object)
{
	struct gw_incoming *in = calloc(1, sizeof *in);
	pthread_condattr_t monotonic;
	int err;

	if (!in)
		return GW_ENOMEM;
	in->arriving = (struct gw_arriving){.ctx = in, .is_verified = is_verified, .wait = wait_for_pieces};
	in->may_wait = 1;
	(void)pthread_mutex_init(&in->lock, NULL);
	(void)pthread_condattr_init(&monotonic);
	(void)pthread_condattr_setclock(&monotonic, CLOCK_MONOTONIC);
	(void)pthread_cond_init(&in->woken, &monotonic);
	(void)pthread_condattr_destroy(&monotonic);
	in->have = calloc(1, gw_div_up(gw_object_pieces(object), 8));
	err = in->have ? gw_object_map_incomplete(object, &in->view) : GW_ENOMEM;
	if (err) {
		gw_incoming_free(in);
		return err;
	}
	*out = in;
	return 0;
}

void gw_incoming_free(struct gw_incoming *in)
{
	if (!in)
		return;
	(void)gw_object_unmap(&in->view);
	(void)pthread_cond_destroy(&in->woken);
	(void)pthread_mutex_destroy(&in->lock);
	free(in->have);
	free(in);
}
