#include <assert.h>
#include <config.h>
#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/random.h>
#include <unistd.h>

#include "base/stall.h"
#include "base/num.h"
#include "engine/decl.h"
#include "engine/map.h"
#include "engine/plan.h"
#include "io/os/clock.h"
#include "lib/object.h"

#define GW_ERR(number, name, text, whose, retry) _Static_assert(GODWIT_E##name == (number), "godwit.h must name every error");
#include "base/err.def"
#undef GW_ERR

const char *godwit_strerror(int err)
{
	return gw_err_text(err);
}

const char *godwit_library_version(void)
{
	return PACKAGE_VERSION;
}

static void copy_text(char out[64], const char *text)
{
	strncpy(out, text ? text : "", 63);
	out[63] = 0;
}

static int is_zero(const uint8_t *p, size_t n)
{
	while (n-- > 0)
		if (*p++)
			return 0;
	return 1;
}

static int take_info(struct godwit_engine *e, const struct godwit_engine_info *given)
{
	struct godwit_engine_info copy = {0}, *info = &copy;

	if (given->size < offsetof(struct godwit_engine_info, address)) /* The later fields are optional. */
		return GW_EVERSION;
	memcpy(info, given, given->size < sizeof *info ? given->size : sizeof *info);
	copy_text(e->address, info->address);
	copy_text(e->engine, info->engine);
	copy_text(e->engine_version, info->engine_version);
	copy_text(e->quantisation, info->quantisation);
	(void)snprintf(e->converts_to, sizeof e->converts_to, "%s", info->converts_to ? info->converts_to : "");
	copy_text(e->device, info->device ? info->device : "cpu");
	e->rank = info->rank;
	e->ranks = info->ranks ? info->ranks : 1;
	if (e->rank >= e->ranks || e->ranks > GW_PLAN_RANKS_MAX)
		return GW_EINVAL;
	e->in_process = info->in_process != 0;
	e->loader_copies = info->loader_copies != 0;
	e->keeps_kv_cache = info->keeps_kv_cache != 0;
	memcpy(e->instance, info->instance, sizeof e->instance);
	memcpy(e->run, info->run, sizeof e->run);
	e->version = info->version;
	if (!is_zero(e->instance, sizeof e->instance))
		return 0;
	if (e->ranks > 1) /* ranks that do not name their engine cannot be told from another engine's */
		return GW_EINVAL;
	return getrandom(e->instance, sizeof e->instance, 0) == sizeof e->instance ? 0 : GW_EIO;
}

int godwit_engine_new(struct godwit_engine **out, const char *socket_path, const struct godwit_engine_info *info)
{
	struct godwit_engine *e;
	int err = GW_ENOMEM;

	if (!out || !socket_path || !info)
		return GW_EINVAL;
	e = calloc(1, sizeof *e);
	if (!e)
		return GW_ENOMEM;
	e->magic = GW_LIB_MAGIC;
	e->dev = gw_device_cpu();
	e->path = strdup(socket_path);
	if (!e->path)
		goto err0;
	err = take_info(e, info);
	if (!err)
		err = gw_lib_link_init(e);
	if (err)
		goto err1;
	*out = e;
	return 0;
err1:
	free(e->path);
err0:
	free(e);
	return err;
}

void godwit_engine_free(struct godwit_engine *e)
{
	if (!e)
		return;
	assert(e->magic == GW_LIB_MAGIC);
	gw_lib_link_fini(e);
	gw_client_free(e->client);
	gw_lib_prepare_free(e);
	for (size_t i = 0; i < e->segment_n; i++) {
		gw_shm_unmap(&e->segments[i].shm);
		if (e->segments[i].fd >= 0)
			close(e->segments[i].fd);
	}
	if (e->dev.dev)
		e->dev.ops->close(e->dev.dev);
	for (size_t i = 0; i < e->tensor_n; i++)
		free(e->tensors[i].name);
	for (size_t i = 0; i < e->opaque_n; i++)
		free(e->opaques[i].name);
	free(e->segments);
	free(e->mem);
	free(e->tensors);
	for (size_t i = 0; i < e->layout_n; i++)
		gw_layout_free(e->layouts[i]);
	free(e->layouts);
	free(e->maps);
	free(e->opaques);
	gw_wr_free(&e->files);
	free(e->path);
	e->magic = 0;
	free(e);
}

int godwit_engine_detach(struct godwit_engine *e)
{
	e->why.text[0] = 0;
	gw_lib_link_detach(e);
	return 0;
}

/* --- declaring --- */

/* Room for one more entry while things may still be added. */
static int room(struct godwit_engine *e, void **v, size_t n, size_t *cap, size_t size, size_t limit)
{
	if (e->client)
		return gw_diag_set(&e->why, GW_ESTATE, "nothing can be declared after attaching to the daemon");
	if (n >= limit)
		return gw_diag_set(&e->why, GW_ELIMIT, "too many declarations of this kind: the limit is %zu", limit);
	return gw_decl_room(v, n, cap, size, limit) ? gw_diag_set(&e->why, GW_ENOMEM, "out of memory") : 0;
}

static int add_mapped(struct godwit_engine *e, int fd, uint64_t bytes, void **memory, uint32_t *segment)
{
	struct gw_lib_segment s = {.fd = fd};
	int err = gw_shm_map(fd, bytes, 1, &s.shm);

	if (err)
		return gw_diag_set(&e->why, err, "cannot add the segment: %s", gw_err_text(err));
	e->segments[e->segment_n] = s;
	e->mem[e->segment_n] = (struct gw_dev_mem){.addr = (uintptr_t)s.shm.p, .bytes = bytes};
	*memory = s.shm.p;
	*segment = (uint32_t)e->segment_n++;
	return 0;
}

int gw_lib_segment_room(struct godwit_engine *e, uint64_t bytes, int on_gpu)
{
	int err;

	e->why.text[0] = 0;
	if (e->segment_n && on_gpu != (e->dev.dev != NULL))
		return gw_diag_set(&e->why, GW_EINVAL,
				   "a rank's segments must be all in host memory or all on one GPU");
	if (on_gpu && e->loader_copies)
		return gw_diag_set(&e->why, GW_EINVAL,
				   "a rank with loader_copies must keep its segments in host memory");
	if (bytes == 0 || bytes > SIZE_MAX / 2)
		return gw_diag_set(&e->why, GW_EINVAL, "a segment cannot have %llu bytes", (unsigned long long)bytes);
	err = room(e, (void **)&e->segments, e->segment_n, &e->segment_cap, sizeof *e->segments, GW_PLAN_SEGMENTS_MAX);
	if (!err)
		err = room(e, (void **)&e->mem, e->segment_n, &e->mem_cap, sizeof *e->mem, GW_PLAN_SEGMENTS_MAX);
	return err;
}

int godwit_engine_add_segment(struct godwit_engine *e, uint64_t bytes, void **memory, uint32_t *segment)
{
	int fd, err = gw_lib_segment_room(e, bytes, 0);

	if (err)
		return err;
	err = gw_memfd_new("godwit-weights", &fd);
	if (err)
		return gw_diag_set(&e->why, err, "cannot add the segment: %s", gw_err_text(err));
	err = gw_memfd_resize(fd, bytes);
	if (!err)
		err = gw_memfd_seal(fd, GW_SEAL_SIZE);
	if (!err)
		err = add_mapped(e, fd, bytes, memory, segment);
	if (!err)
		gw_shm_fill(&e->segments[*segment].shm);
	if (err) {
		close(fd);
		return gw_diag_set(&e->why, err, "cannot allocate a segment of %llu bytes: %s",
				   (unsigned long long)bytes, gw_err_text(err));
	}
	return 0;
}

int godwit_engine_take_segment(struct godwit_engine *e, int fd, uint64_t bytes, void **memory, uint32_t *segment)
{
	uint64_t have;
	int copy, err = gw_lib_segment_room(e, bytes, 0);

	if (err)
		return err;
	copy = fcntl(fd, F_DUPFD_CLOEXEC, 0);
	if (copy < 0)
		return gw_diag_set(&e->why, gw_err_from_errno(errno),
				   "cannot duplicate file descriptor %d for the segment: %s", fd, strerror(errno));
	/* The seals may be there already, and forbid further ones. */
	if (gw_memfd_check(copy, GW_SEAL_SIZE, UINT64_MAX, &have, NULL)) {
		err = gw_memfd_seal(copy, GW_SEAL_SIZE);
		if (!err)
			err = gw_memfd_check(copy, GW_SEAL_SIZE, UINT64_MAX, &have, &e->why);
	}
	if (!err && have < bytes)
		err = gw_diag_set(&e->why, GW_ETRUNC,
				  "the segment's memfd has only %llu bytes, but %llu were declared",
				  (unsigned long long)have,
				  (unsigned long long)bytes);
	if (!err)
		err = add_mapped(e, copy, bytes, memory, segment);
	if (err) {
		close(copy);
		return gw_diag_set(&e->why, err,
				   "cannot add the segment: file descriptor %d is not a memfd that can be sealed: %s",
				   fd,
				   gw_err_text(err));
	}
	return 0;
}

int godwit_engine_add_tensor(struct godwit_engine *e, const char *name, const char *dtype, unsigned dims,
			     const uint64_t *shape, uint32_t *tensor)
{
	struct gw_lib_tensor t = {.dims = dims};
	enum gw_dtype dt = gw_dtype_parse(dtype, strlen(dtype));
	int err;

	e->why.text[0] = 0;
	err = room(e, (void **)&e->tensors, e->tensor_n, &e->tensor_cap, sizeof t, GW_PLAN_TENSORS_MAX);
	if (err)
		return err;
	if (!name[0] || strlen(name) > GW_TABLE_NAME_MAX || dims > GW_TABLE_DIMS_MAX)
		return gw_diag_set(&e->why, GW_EINVAL,
				   "tensor %s has an empty or overlong name, or more than %d dimensions",
				   name, GW_TABLE_DIMS_MAX);
	t.dtype = (uint16_t)dt;
	t.width = gw_dtype_width(dt);
	for (unsigned i = 0; i < dims; i++) {
		t.shape[i] = shape[i];
		gw_put_le64(t.shape_bytes + 8 * i, shape[i]);
	}
	err = t.width ? gw_table_elements(dt, dims, t.shape, &t.elements) : GW_EUNKNOWN;
	if (err)
		return gw_diag_set(&e->why, err, "tensor %s: dtype %s or the shape is invalid: %s",
				   name, dtype, gw_err_text(err));
	t.name = strdup(name);
	if (!t.name)
		return gw_diag_set(&e->why, GW_ENOMEM, "out of memory");
	e->tensors[e->tensor_n] = t;
	*tensor = (uint32_t)e->tensor_n++;
	return 0;
}

int godwit_engine_add_window(struct godwit_engine *e, uint32_t tensor, const struct godwit_window *w)
{
	struct gw_dev_window check;
	int err;

	e->why.text[0] = 0;
	err = room(e, (void **)&e->maps, e->map_n, &e->map_cap, sizeof *e->maps, GW_PLAN_MAPS_MAX);
	if (err)
		return err;
	if (tensor >= e->tensor_n || w->segment >= e->segment_n)
		return gw_diag_set(&e->why, GW_EINVAL,
				   "the window refers to a tensor or segment that was not added (tensor %u of %zu, "
				   "segment %u of %zu)", tensor, e->tensor_n,
				   w->segment, e->segment_n);
	if (w->layout > e->layout_n || (!w->layout && (w->from_row || w->from_col)))
		return gw_diag_set(&e->why, GW_EINVAL,
				   "the window refers to a layout that was not added, or sets from_row or from_col "
				   "without one (layout %u of %zu)", w->layout, e->layout_n);
	check = (struct gw_dev_window){.segment = w->segment, .width = e->tensors[tensor].width, .base = w->base,
				       .row_pitch = w->row_pitch, .col_pitch = w->col_pitch, .rows = w->rows,
				       .cols = w->cols, .row0 = w->row0, .col0 = w->col0, .tensor_cols = w->tensor_cols,
				       .layout = w->layout ? e->layouts[w->layout - 1] : NULL,
				       .from = {w->from_row, w->from_col}};
	err = gw_window_check(&check, e->tensors[tensor].elements, e->mem[w->segment].bytes, &e->why);
	if (err)
		return gw_diag_wrap(&e->why, err, "tensor %s", e->tensors[tensor].name);
	e->maps[e->map_n++] = (struct gw_r_eng_map){.tensor = tensor, .segment = w->segment, .base = w->base,
						    .row_pitch = w->row_pitch, .col_pitch = w->col_pitch,
						    .rows = w->rows, .cols = w->cols, .row0 = w->row0, .col0 = w->col0,
						    .tensor_cols = w->tensor_cols, .layout = w->layout,
						    .from_row = w->from_row, .from_col = w->from_col};
	return 0;
}

static int take_axis(struct gw_layout *spec, unsigned axis, const struct godwit_axis *a)
{
	if (a->digit_n > GW_LAYOUT_DIGITS_MAX || (a->table_n && !a->table))
		return GW_EINVAL;
	spec->digits[axis] = (unsigned)a->digit_n;
	for (size_t i = 0; i < a->digit_n; i++)
		spec->digit[axis][i] = (struct gw_digit){a->digits[i].radix, a->digits[i].stride};
	/* Only read: gw_layout_new copies. */
	spec->table[axis] = (uint32_t *)(uintptr_t)a->table;
	spec->table_n[axis] = a->table ? a->table_n : 0;
	return 0;
}

int godwit_engine_add_layout(struct godwit_engine *e, const struct godwit_layout *l, uint32_t *layout)
{
	struct gw_layout spec = {.width = l->width, .parts = l->parts, .parts_axis = l->parts_axis,
				 .unit_bits = l->unit_bits, .codec = (enum gw_codec)l->codec, .xor_bits = l->xor_bits};
	struct gw_diag why = {""};
	int err;

	e->why.text[0] = 0;
	err = room(e, (void **)&e->layouts, e->layout_n, &e->layout_cap, sizeof *e->layouts, GW_PLAN_LAYOUTS_MAX);
	if (err)
		return err;
	if (l->size < sizeof *l)
		return gw_diag_set(&e->why, GW_EINVAL,
				   "layout: the size field (%zu bytes) is too small; set it to the size of the struct",
				   l->size);
	err = take_axis(&spec, 0, &l->rows);
	if (!err)
		err = take_axis(&spec, 1, &l->cols);
	if (!err && (l->codec == GODWIT_VALUES) != (l->values != NULL))
		err = gw_diag_set(&why, GW_EINVAL,
				  "values must be given with the codec GODWIT_VALUES, and with no other codec");
	if (!err && l->values)
		memcpy(spec.values, l->values, l->unit_bits == 4 ? 16 : 256);
	if (!err)
		err = gw_layout_new(&e->layouts[e->layout_n], &spec, &why);
	if (err)
		return gw_diag_set(&e->why, err, "layout: %s", why.text[0] ? why.text : gw_err_text(err));
	*layout = (uint32_t)++e->layout_n;
	return 0;
}

int godwit_engine_add_whole(struct godwit_engine *e, uint32_t tensor, uint32_t segment, uint64_t base)
{
	struct godwit_window w = {.segment = segment, .base = base, .rows = 1};
	const struct gw_lib_tensor *t;

	e->why.text[0] = 0;
	if (tensor >= e->tensor_n)
		return gw_diag_set(&e->why, GW_EINVAL, "there is no tensor %u; %zu tensors were added",
				   tensor, e->tensor_n);
	t = &e->tensors[tensor];
	if (t->elements == 0)
		return 0; /* nothing lies anywhere */
	/* Rows as the last axis has them, so that ranks which hold slices of it see the same rows. */
	w.tensor_cols = t->dims && gw_dtype_bits((enum gw_dtype)t->dtype) >= 8 ? t->shape[t->dims - 1] : t->elements;
	w.cols = w.tensor_cols;
	w.rows = t->elements / w.cols;
	w.col_pitch = t->width;
	w.row_pitch = w.cols * t->width;
	return godwit_engine_add_window(e, tensor, &w);
}

int godwit_engine_add_opaque(struct godwit_engine *e, const char *name, enum godwit_opaque why)
{
	struct gw_lib_opaque o = {.reason = (uint8_t)why};
	int err;

	e->why.text[0] = 0;
	err = room(e, (void **)&e->opaques, e->opaque_n, &e->opaque_cap, sizeof o, GW_PLAN_TENSORS_MAX);
	if (err)
		return err;
	if (!name[0] || strlen(name) > GW_TABLE_NAME_MAX || why < GODWIT_VALUES_CHANGE || why > GODWIT_UNUSED)
		return gw_diag_set(&e->why, GW_EINVAL,
				   "opaque tensor %s has an empty or overlong name, or an unknown reason (%d)",
				   name, (int)why);
	o.name = strdup(name);
	if (!o.name)
		return gw_diag_set(&e->why, GW_ENOMEM, "out of memory");
	e->opaques[e->opaque_n++] = o;
	return 0;
}

/* --- running --- */

static int make_client(struct godwit_engine *e)
{
	struct gw_client_config cfg = {.rank = e->rank, .ranks = e->ranks,
				       .dev = gw_lib_prepare_device(e), .mem = e->mem, .segments = (uint32_t)e->segment_n,
				       .settle_ns = GW_ENGINE_STEP_NS, .doubt_ns = 60000000000};
	int err;

	if (e->client)
		return 0;
	err = gw_client_new(&e->client, &cfg);
	return err ? gw_diag_set(&e->why, err, "out of memory") : 0;
}

static int wait_ms(uint64_t until_ns)
{
	uint64_t now = gw_clock_mono_ns();

	if (until_ns == UINT64_MAX)
		return -1;
	return until_ns <= now ? 0 : (int)((until_ns - now + 999999) / 1000000);
}

static uint64_t deadline(int timeout_ms)
{
	return timeout_ms < 0 ? UINT64_MAX : gw_clock_mono_ns() + (uint64_t)timeout_ms * 1000000;
}

static void sleep_on(const struct godwit_engine *e, int ms)
{
	struct pollfd p = {.fd = e->epoll, .events = POLLIN};

	(void)poll(&p, 1, ms); /* woken early or by a signal: the caller looks again */
}

static int pop(struct godwit_engine *e, struct godwit_event *out)
{
	if (e->event_n == 0)
		return 0;
	*out = e->events[e->event_at];
	e->event_at = (e->event_at + 1) % GW_LIB_EVENTS;
	if (--e->event_n == 0) {
		uint64_t n;

		(void)!read(e->eventfd, &n, sizeof n);
	}
	return 1;
}

static int fault_of(struct godwit_engine *e)
{
	if (!e->fault.text[0])
		return 0;
	e->why = e->fault;
	return GW_EDEVICE;
}

/* Weights of no known version are waited for, too: an anchor may come and make them one. */
static int while_attaching(struct godwit_engine *e, const struct godwit_event *ev)
{
	struct gw_client_event resumed = {.kind = GW_CE_RESUMED};

	if (ev->kind == GODWIT_ATTACHED || ev->kind == GODWIT_RESUME) {
		e->attached = 1;
		e->why.text[0] = 0;
		return ev->kind == GODWIT_RESUME ? gw_lib_link_step(e, &resumed) : 0;
	}
	if (ev->kind == GODWIT_REFUSED && !gw_err_retryable(ev->err)) {
		e->why.text[0] = 0;
		return gw_diag_set(&e->why, ev->err, "%s", ev->text);
	}
	if (ev->kind == GODWIT_POISONED)
		gw_diag_set(&e->why, GW_EPOISONED, "%s; waiting for an anchor", ev->text);
	return 0;
}

/* The daemon has a version for it that it must load first. The event stays for godwit_engine_next. */
static int must_load(struct godwit_engine *e)
{
	const struct godwit_event *ev = &e->events[e->event_at];

	if (!e->event_n || ev->kind != GODWIT_RELOAD)
		return 0;
	return gw_diag_set(&e->why, GW_EOPAQUE, "the engine must first load version %llu from %.400s",
			   (unsigned long long)ev->version,
			   ev->text);
}

void godwit_engine_guard_unrecognised(struct godwit_engine *e, int guards)
{
	assert(e->magic == GW_LIB_MAGIC);
	e->guards = guards && !e->attached;
	e->is_held = e->is_held && e->guards;
}

int godwit_engine_attach(struct godwit_engine *e, int timeout_ms)
{
	uint64_t until = deadline(timeout_ms);
	int err;

	e->why.text[0] = 0;
	if (fault_of(e))
		return GW_EDEVICE;
	if (e->detached)
		return gw_diag_set(&e->why, GW_ESTATE, "the engine has detached and cannot attach again; restart it");
	if (e->attached)
		return gw_diag_set(&e->why, GW_ESTATE, "the engine is already attached");
	err = make_client(e);
	while (!err) {
		struct godwit_event ev;
		int ms = wait_ms(until);

		err = gw_lib_link_work(e);
		if (!err)
			err = fault_of(e);
		while (!err && !(err = must_load(e)) && pop(e, &ev)) {
			err = while_attaching(e, &ev);
			if (e->attached)
				return 0;
		}
		if (!err && e->is_held)
			return GW_EPOISONED;
		if (!err && ms == 0)
			return gw_diag_set(&e->why, GW_ETIMEOUT, "no daemon verified the weights in time (socket %s)",
					   e->path);
		if (!err)
			sleep_on(e, ms < 0 || ms > 100 ? 100 : ms);
	}
	return err;
}

int godwit_engine_next(struct godwit_engine *e, struct godwit_event *event, int timeout_ms)
{
	uint64_t until = deadline(timeout_ms);

	e->why.text[0] = 0;
	if (!e->client)
		return gw_diag_set(&e->why, GW_ESTATE, "the engine is not attached; call godwit_engine_attach first");
	for (;;) {
		int err = gw_lib_link_work(e), ms;

		if (err)
			return err;
		if (pop(e, event))
			return 1;
		if (fault_of(e))
			return GW_EDEVICE;
		ms = wait_ms(until);
		if (ms == 0)
			return 0;
		sleep_on(e, ms);
	}
}

int godwit_engine_fd(const struct godwit_engine *e)
{
	return e->epoll;
}

static int tell(struct godwit_engine *e, enum gw_client_event_kind kind)
{
	struct gw_client_event ev = {.kind = kind};

	e->why.text[0] = 0;
	if (!e->client)
		return gw_diag_set(&e->why, GW_ESTATE, "the engine is not attached; call godwit_engine_attach first");
	return gw_lib_link_step(e, &ev);
}

int godwit_engine_paused(struct godwit_engine *e)
{
	return tell(e, GW_CE_PAUSED);
}

int godwit_engine_resumed(struct godwit_engine *e)
{
	return tell(e, GW_CE_RESUMED);
}

void godwit_engine_stalled(struct godwit_engine *e, uint64_t ns)
{
	e->stalled_ns += ns;
}

int godwit_engine_reloaded(struct godwit_engine *e, int error)
{
	struct gw_client_event ev = {.kind = GW_CE_RELOADED, .err = error};

	e->why.text[0] = 0;
	if (!e->client)
		return gw_diag_set(&e->why, GW_ESTATE, "the engine is not attached; call godwit_engine_attach first");
	return gw_lib_link_step(e, &ev);
}

uint64_t godwit_engine_version(const struct godwit_engine *e)
{
	return e->client && !e->detached ? gw_client_version(e->client) : GODWIT_VERSION_UNKNOWN;
}

const uint8_t *godwit_engine_run(const struct godwit_engine *e)
{
	static const uint8_t unknown[16];

	return e->client ? gw_client_run(e->client) : unknown;
}

const char *godwit_engine_error(const struct godwit_engine *e)
{
	return e->why.text;
}
