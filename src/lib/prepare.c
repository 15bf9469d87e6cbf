/*
 * Changes that an engine derives from its loader copies before a commit (godwit.h, "Preparing").
 *
 * They are kept as lists of their own, one for host memory and one for the GPU. The rank's client sees a single device,
 * whose check and write cover the daemon's list and these. Whatever it does to the one, with or without a daemon, it
 * therefore does to all.
 */
#include <stdlib.h>
#include <string.h>

#include "base/num.h"
#include "engine/op.h"
#include "engine/overlay.h"
#include "gpu/cuda.h"
#include "io/os/clock.h"
#include "io/os/threads/pool.h"
#include "lib/object.h"

enum {
	THREADS = 8,
	PROGRESS_NS = 1000000000,
};

enum { HOST, GPU, TARGETS };

struct target {
	struct gw_device dev;
	struct gw_list_build *build;
	struct gw_list_header *list; /* The builder's memory. It is a list once the preparation has ended. */
	struct gw_dev_mem *mem;
	uint32_t segments;
};

struct gw_lib_prepare {
	struct gw_pool pool;
	struct target targets[TARGETS];
	const struct gw_list_header *staged; /* The daemon's list, while the engine prepares for it. */
	struct gw_overlay overlay;	     /* Its runs by place, from the first read on. */
	uint64_t gpu_memory, progress_ns;
	int failed, ready;
	int writing; /* The commit has begun to write, and has not been undone. */
	int outcome, outcome_before;
	uint64_t staged_bytes, prepared_bytes;
};

static void discard_changes(struct gw_lib_prepare *p)
{
	for (struct target *t = p->targets; t < p->targets + TARGETS; t++) {
		if (t->dev.dev && t->dev.ops->rest)
			t->dev.ops->rest(t->dev.dev);
		gw_list_build_free(t->build);
		free(t->list);
		free(t->mem);
		*t = (struct target){.dev = t->dev};
	}
	p->ready = 0;
}

static void end_preparation(struct gw_lib_prepare *p)
{
	gw_overlay_free(&p->overlay);
	p->staged = NULL;
}

/* --- in a commit --- */

static uint64_t changed_bytes(const struct gw_list_header *list)
{
	uint64_t bytes = 0;

	for (uint32_t i = 0; list && i < list->run_count; i++)
		bytes += (uint64_t)gw_list_runs(list)[i].count * gw_list_unit(gw_list_runs(list)[i].width);
	return bytes;
}

static int run_on_changes(struct gw_lib_prepare *p, enum gw_engine_op op)
{
	int failed = 0;

	for (struct target *t = p->targets; t < p->targets + TARGETS; t++) {
		struct gw_list_found found;

		if (t->list)
			failed |= gw_op_run(op, t->list, &t->dev, t->mem, t->segments, &found) || !gw_op_ok(op, &found);
		p->prepared_bytes += op == GW_OP_CHECK ? 0 : changed_bytes(t->list);
	}
	return failed ? GW_EDEVICE : 0;
}

/* Memory that no longer holds what the changes were made against is left to the engine's loader, which overwrites all
 * of it. */
static int check_lists(void *dev, const struct gw_list_header *list, const struct gw_dev_mem *mem, uint32_t segments,
		       struct gw_list_found *found)
{
	struct gw_lib_prepare *p = dev;
	const struct gw_device *host = &p->targets[HOST].dev;

	end_preparation(p);
	if (!p->writing && (!p->ready || run_on_changes(p, GW_OP_CHECK)))
		discard_changes(p);
	return host->ops->check(host->dev, list, mem, segments, found);
}

/* The same holds in a swap, which must first take back what it has done to the other target. */
static int swap_changes(struct gw_lib_prepare *p)
{
	for (struct target *t = p->targets; t < p->targets + TARGETS; t++) {
		struct gw_list_found found;

		if (!t->list)
			continue;
		if (gw_op_run(GW_OP_SWAP, t->list, &t->dev, t->mem, t->segments, &found))
			return GW_EDEVICE;
		if (found.neither_n) {
			gw_list_build_free(t->build);
			free(t->list);
			t->build = NULL;
			t->list = NULL;
			if (t > p->targets && run_on_changes(p, GW_OP_UNDO))
				return GW_EDEVICE;
			discard_changes(p);
			return 0;
		}
		p->prepared_bytes += changed_bytes(t->list);
	}
	return 0;
}

static int write_lists(void *dev, const struct gw_list_header *list, const struct gw_dev_mem *mem, uint32_t segments,
		       int flags, struct gw_list_found *found)
{
	struct gw_lib_prepare *p = dev;
	const struct gw_device *host = &p->targets[HOST].dev;
	const int to_new = flags & GW_WRITE_NEW, swaps = flags & GW_WRITE_SWAPS;
	const enum gw_engine_op op = to_new ? GW_OP_WRITE : GW_OP_UNDO;
	const int err = host->ops->write(host->dev, list, mem, segments, flags, found);
	int changes_err = 0;

	end_preparation(p);
	if (swaps && to_new && (err || found->neither_n))
		discard_changes(p);
	if (p->ready && (to_new || p->writing))
		changes_err = swaps && to_new ? swap_changes(p) : run_on_changes(p, op);
	if (!p->writing)
		p->outcome_before = p->outcome;
	p->writing = to_new;
	p->staged_bytes += changed_bytes(list);
	if (err || changes_err || !gw_op_ok(op, found) || (to_new && !p->ready && list->records))
		p->outcome = GODWIT_WROTE_UNPREPARED;
	else if (!to_new)
		p->outcome = p->outcome_before;
	else if (p->ready && p->outcome == GODWIT_WROTE_NOTHING)
		p->outcome = GODWIT_WROTE_PREPARED;
	return err ? err : changes_err;
}

struct gw_device gw_lib_prepare_device(const struct godwit_engine *e)
{
	static const struct gw_device_ops ops = {.name = "prepared", .check = check_lists, .write = write_lists};

	return e->prepare ? (struct gw_device){&ops, e->prepare} : e->dev;
}

/* --- from the link --- */

int gw_lib_prepare_begin(struct godwit_engine *e, const struct gw_m_eng_stage *m, const struct gw_list_header *list)
{
	struct gw_lib_prepare *p = e->prepare;
	const enum gw_client_state state = gw_client_state(e->client);

	/* An engine that does not compute loses nothing by loading in the pause. */
	if (!p || !m->prepare || !e->attached || (state != GW_CLIENT_SERVING && state != GW_CLIENT_RESUMING))
		return 0;
	end_preparation(p);
	p->staged = list;
	p->gpu_memory = m->gpu_memory;
	p->failed = 0;
	return 1;
}

void gw_lib_prepare_forget(struct godwit_engine *e)
{
	if (!e->prepare)
		return;
	end_preparation(e->prepare);
	discard_changes(e->prepare);
	e->prepare->writing = 0;
}

void gw_lib_prepare_free(struct godwit_engine *e)
{
	struct gw_lib_prepare *p = e->prepare;

	if (!p)
		return;
	gw_lib_prepare_forget(e);
	if (p->targets[GPU].dev.dev)
		p->targets[GPU].dev.ops->close(p->targets[GPU].dev.dev);
	gw_pool_threads_free(&p->pool);
	free(p);
}

/* --- the engine's calls --- */

int godwit_engine_prepare_commits(struct godwit_engine *e)
{
	struct gw_lib_prepare *p;
	int err;

	e->why.text[0] = 0;
	if (!e->loader_copies || e->dev.dev || e->client || e->prepare)
		return gw_diag_set(&e->why, GW_ESTATE,
				   "only a rank with loader copies can prepare commits, and it must say so once, "
				   "before it attaches");
	p = calloc(1, sizeof *p);
	err = p ? gw_pool_threads_init(&p->pool, THREADS, &e->why) : GW_ENOMEM;
	if (err) {
		free(p);
		return err;
	}
	p->targets[HOST].dev = gw_device_cpu_pool(&p->pool);
	e->prepare = p;
	e->in_process = 1;
	return 0;
}

static int require_preparation(struct godwit_engine *e)
{
	e->why.text[0] = 0;
	if (e->prepare && e->prepare->staged && !e->detached)
		return 0;
	return gw_diag_set(&e->why, GW_ESTATE, "no staged version is waiting for the engine to prepare it");
}

/* A daemon that is gone is noticed by the next godwit_engine_next. */
static void answer_daemon(struct godwit_engine *e, int err, int preparing)
{
	struct gw_msg m = {.type = GW_MSG_eng_staged};

	m.u.eng_staged =
		(struct gw_m_eng_staged){.to = e->prepare->staged->to, .err = err, .preparing = preparing != 0};
	(void)gw_lib_link_send(e, &m, NULL, 0);
	e->prepare->progress_ns = gw_clock_mono_ns();
}

struct reading {
	uint64_t begin, end, changed;
	uint8_t *out;		 /* holds the bytes from `begin` to `end`; or NULL */
	uint64_t *changes, room; /* or NULL */
};

static int read_record(void *ctx, unsigned width, uint64_t place, const uint8_t *old_bits, const uint8_t *bits)
{
	struct reading *r = ctx;
	const uint64_t at = gw_list_byte(width, place);
	const unsigned shift = 4 * (unsigned)(place % 2);

	(void)old_bits;
	for (uint64_t k = gw_max_u64(at, r->begin); k < gw_min_u64(at + gw_list_unit(width), r->end); k++, r->changed++)
		if (r->out && width == GW_LIST_NIBBLE)
			r->out[k - r->begin] = (uint8_t)((r->out[k - r->begin] & (0xf0 >> shift)) | *bits << shift);
		else if (r->out)
			r->out[k - r->begin] = bits[k - at];
	return 0;
}

static int list_record(void *ctx, unsigned width, uint64_t at, const uint8_t *old_bits, const uint8_t *bits)
{
	struct reading *r = ctx;

	for (uint64_t k = 0, offset = at - r->begin; k < width; k++, offset++)
		if (offset < r->end - r->begin && r->changed++ < r->room)
			*r->changes++ = offset << 16 | (unsigned)old_bits[k] << 8 | bits[k];
	return width == GW_LIST_NIBBLE || r->changed > r->room ? GW_ELIMIT : 0;
}

static int read_records(const struct gw_lib_prepare *p, uint32_t segment, struct reading r, uint64_t *changed)
{
	/* A record of eight bytes may begin seven bytes before the first that is read. */
	int err = gw_overlay_records(&p->overlay, segment, r.begin - gw_min_u64(r.begin, 7), r.end,
				     r.changes ? list_record : read_record, &r);

	*changed = r.changed;
	return err;
}

int godwit_engine_read_staged(struct godwit_engine *e, uint32_t segment, uint64_t offset, uint64_t bytes, void *out,
			      uint64_t *changed)
{
	struct gw_lib_prepare *p = e->prepare;
	int err = require_preparation(e);

	if (err)
		return err;
	if (e->dev.dev || segment >= e->segment_n || offset > e->mem[segment].bytes ||
	    bytes > e->mem[segment].bytes - offset)
		return gw_diag_set(&e->why, GW_EINVAL, "the bytes to read are not in segment %u", segment);
	err = p->overlay.runs ? 0 : gw_overlay_init(&p->overlay, p->staged);
	if (err)
		return gw_diag_set(&e->why, err, "cannot read the staged version: %s", gw_err_text(err));
	if (gw_clock_mono_ns() - p->progress_ns >= PROGRESS_NS)
		answer_daemon(e, 0, 1);
	if (out)
		memcpy(out, (const uint8_t *)e->segments[segment].shm.p + offset, bytes);
	return read_records(p, segment, (struct reading){.begin = offset, .end = offset + bytes, .out = out}, changed);
}

int godwit_engine_read_changes(const struct godwit_engine *e, uint32_t segment, uint64_t offset, uint64_t bytes,
			       uint64_t *changes, uint64_t *count)
{
	const struct reading r = {.begin = offset, .end = offset + bytes, .changes = changes, .room = *count};

	if (!e->prepare || !e->prepare->overlay.runs || e->detached)
		return GW_ESTATE;
	if (!changes || segment >= e->segment_n || r.end < offset || r.end > e->mem[segment].bytes)
		return GW_EINVAL;
	return read_records(e->prepare, segment, r, count);
}

int godwit_recode_changes(const struct godwit_recoding *recoding, uint64_t *changes, uint64_t *count)
{
	const struct godwit_recoding r = *recoding;
	const uint64_t across = ((r.columns - 1) >> r.block_bits) + 1;
	uint64_t *out = changes;

	for (const uint64_t *c = changes, *end = c + *count; c < end; c++) {
		const uint32_t at = (uint32_t)(*c >> 16), row = at / r.columns, column = at % r.columns;
		const uint64_t block = (row >> r.block_bits) * across + (column >> r.block_bits);
		const uint64_t to = row / r.rows * r.matrix_bytes + r.row_at[row % r.rows] + r.column_at[column];
		const uint8_t old_byte = (uint8_t)(*c >> 8), new_byte = (uint8_t)*c, *table;

		if (*c >> 48 || block >= r.blocks)
			return GW_EINVAL;
		r.peaks[block][0] = (uint8_t)gw_max_u64(r.peaks[block][0], old_byte & r.peak_mask);
		r.peaks[block][1] = (uint8_t)gw_max_u64(r.peaks[block][1], new_byte & r.peak_mask);
		table = r.tables[r.table_of[block]];
		if (table[old_byte] != table[new_byte])
			*out++ = to << 16 | (unsigned)table[old_byte] << 8 | table[new_byte];
	}
	*count = (uint64_t)(out - changes);
	return 0;
}

static void *grow_list(void *ctx, size_t n)
{
	struct target *t = ctx;
	void *grown = realloc(t->list, n);

	if (grown)
		t->list = grown;
	return grown;
}

/* The list finds a byte that is changed twice only if each piece of memory has one number. */
static int number_memory(struct target *t, uint64_t address, uint64_t bytes, uint32_t *segment)
{
	struct gw_dev_mem *mem;

	for (*segment = 0; *segment < t->segments; ++*segment) {
		const struct gw_dev_mem *m = &t->mem[*segment];

		if (address < m->addr + m->bytes && m->addr < address + bytes)
			return m->addr == address && m->bytes == bytes ? 0 : GW_EDUPLICATE;
	}
	mem = reallocarray(t->mem, (size_t)t->segments + 1, sizeof *mem);
	if (!mem)
		return GW_ENOMEM;
	t->mem = mem;
	t->mem[t->segments++] = (struct gw_dev_mem){.addr = address, .bytes = bytes};
	return 0;
}

int godwit_engine_add_changes(struct godwit_engine *e, uint64_t address, uint64_t bytes, int on_gpu, uint64_t count,
			      const uint64_t *offsets, const uint8_t *old_bytes, const uint8_t *new_bytes)
{
	struct gw_lib_prepare *p = e->prepare;
	struct target *t;
	uint32_t segment;
	int err = require_preparation(e);

	if (err || !count || p->failed)
		return err;
	t = &p->targets[on_gpu ? GPU : HOST];
	err = offsets[count - 1] < bytes ? 0 : GW_EINVAL;
	if (!err && !t->dev.ops)
		err = gw_cuda_share.open_at(&t->dev, address, &e->why);
	if (!err && !t->build)
		err = gw_list_build_new(&t->build, (struct gw_list_mem){t, grow_list}, p->staged->run, p->staged->from,
					p->staged->to, SIZE_MAX / 2);
	if (!err)
		err = number_memory(t, address, bytes, &segment);
	if (!err)
		err = gw_list_add(t->build, segment, 1, offsets, old_bytes, new_bytes, count);
	p->failed = err != 0;
	return err ? gw_diag_wrap(&e->why, err, "cannot add the changes") : 0;
}

int godwit_engine_prepared(struct godwit_engine *e, int out_of_memory)
{
	struct gw_lib_prepare *p = e->prepare;
	int err = require_preparation(e);

	if (err)
		return err;
	p->ready = !out_of_memory && !p->failed;
	for (struct target *t = p->targets; p->ready && t < p->targets + TARGETS; t++) {
		const struct gw_list_header *list;

		p->ready = !t->build || !gw_list_finish_on(t->build, &p->pool, &list, &(struct gw_diag){""});
	}
	if (p->targets[GPU].list)
		gw_cuda_limit_to_an_eighth(p->targets[GPU].dev, p->gpu_memory);
	/* This check also gives the GPU its list, so that the pause has nothing to allocate. */
	if (!p->ready || run_on_changes(p, GW_OP_CHECK))
		discard_changes(p);
	answer_daemon(e, out_of_memory ? GW_ENOMEM : 0, 0);
	end_preparation(p);
	return 0;
}

int godwit_engine_take_written(struct godwit_engine *e, uint64_t *staged_bytes, uint64_t *prepared_bytes)
{
	struct gw_lib_prepare *p = e->prepare;
	int outcome;

	e->why.text[0] = 0;
	if (!p)
		return gw_diag_set(&e->why, GW_ESTATE, "the rank does not prepare commits");
	outcome = p->outcome;
	*staged_bytes = p->staged_bytes;
	*prepared_bytes = p->prepared_bytes;
	p->outcome = GODWIT_WROTE_NOTHING;
	p->staged_bytes = p->prepared_bytes = 0;
	return outcome;
}
