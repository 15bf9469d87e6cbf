#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/eventfd.h>
#include <sys/timerfd.h>
#include <unistd.h>

#include "base/buf.h"
#include "base/num.h"
#include "base/utf8.h"
#include "engine/op.h"
#include "gpu/cuda.h"
#include "io/os/clock.h"
#include "io/os/files/claim.h"
#include "io/os/sockets/seqpacket.h"
#include "lib/object.h"
#include "wire/codec.h"
#include "wire/engine_notice.h"

enum {
	FRAME_MAX = 64 * 1024,
	TABLE_ENTRIES = 8192,        /* of a layout's table in one message */
	ROWS_BYTES = 32 * 1024,      /* of declaration in one message, as estimated */
	SEND_MS = 10000,
	TICK_NS = 2000000,           /* while settling */
};

/* While there is no daemon; and after a refusal, which a daemon does not give for nothing: twice as long each time. */
static const uint64_t retry_ns = 200000000, refused_ns = 1000000000, refused_max_ns = 60000000000, pause_tick_ns = 500000000;

/* --- the descriptors behind godwit_engine_fd --- */

static int watch(struct godwit_engine *e, int fd)
{
	struct epoll_event ev = {.events = EPOLLIN, .data.fd = fd};

	return epoll_ctl(e->epoll, EPOLL_CTL_ADD, fd, &ev) ? gw_err_from_errno(errno) : 0;
}

int gw_lib_link_init(struct godwit_engine *e)
{
	int err;

	e->sock = -1;
	e->retry_ns = retry_ns;
	gw_arena_init(&e->arena, 4 << 20);
	e->epoll = epoll_create1(EPOLL_CLOEXEC);
	e->timer = timerfd_create(CLOCK_MONOTONIC, TFD_CLOEXEC | TFD_NONBLOCK);
	e->eventfd = eventfd(0, EFD_CLOEXEC | EFD_NONBLOCK);
	if (e->epoll >= 0 && e->timer >= 0 && e->eventfd >= 0) {
		err = watch(e, e->timer);
		if (!err)
			err = watch(e, e->eventfd);
		if (!err)
			return 0;
	} else {
		err = gw_err_from_errno(errno);
	}
	close(e->epoll);
	close(e->timer);
	close(e->eventfd);
	return err;
}

/* When godwit_engine_fd wakes the engine although no message came. */
static void set_timer(struct godwit_engine *e)
{
	struct itimerspec t = {0};
	struct gw_attempt doubt;
	uint64_t ns = 0, to;

	if (gw_client_state(e->client) == GW_CLIENT_SETTLING)
		ns = TICK_NS;
	else if (e->sock < 0)
		ns = e->retry_ns;
	else if (gw_client_state(e->client) == GW_CLIENT_PAUSED || gw_client_in_doubt(e->client, &doubt, &to))
		ns = pause_tick_ns;
	if (ns == e->timer_ns)
		return; /* it runs; setting it again would put it off */
	e->timer_ns = ns;
	t.it_value.tv_sec = (time_t)(ns / 1000000000);
	t.it_value.tv_nsec = (long)(ns % 1000000000);
	t.it_interval = t.it_value;
	(void)timerfd_settime(e->timer, 0, &t, NULL);
}

static struct godwit_event *push(struct godwit_engine *e, enum godwit_event_kind kind)
{
	struct godwit_event *ev;
	uint64_t one = 1;

	/* The engine that reads no events at all misses the oldest notices, never a pause or resume: those come
	 * one at a time, each answered before the next. */
	if (e->event_n == GW_LIB_EVENTS) {
		e->event_at = (e->event_at + 1) % GW_LIB_EVENTS;
		e->event_n--;
	}
	ev = &e->events[(e->event_at + e->event_n++) % GW_LIB_EVENTS];
	memset(ev, 0, sizeof *ev);
	ev->kind = kind;
	(void)!write(e->eventfd, &one, sizeof one);
	return ev;
}

/* --- out --- */

static int send_message(int sock, const struct gw_msg *m, const int *fds, size_t nfds)
{
	struct gw_wr w;
	int err;

	gw_wr_init(&w, FRAME_MAX);
	err = gw_msg_encode(m, &w);
	while (!err) {
		err = gw_seq_send(sock, w.p, w.n, fds, nfds);
		if (err != GW_EAGAIN)
			break;
		err = gw_seq_wait(sock, 1, SEND_MS);
	}
	gw_wr_free(&w);
	return err;
}

int gw_lib_link_send(struct godwit_engine *e, const struct gw_msg *m, const int *fds, size_t nfds)
{
	struct gw_msg resumed;

	if (m->type == GW_MSG_eng_resumed) {
		resumed = *m;
		resumed.u.eng_resumed.stalled_ns = e->stalled_ns;
		e->stalled_ns = 0;
		m = &resumed;
	}
	return e->sock < 0 ? GW_ECLOSED : send_message(e->sock, m, fds, nfds);
}

#define GW_ENGINE_NOTICE(NAME, code, KIND, name) static_assert(GODWIT_NOTICE_##NAME == (code));
#include "wire/engine_notice.def"
#undef GW_ENGINE_NOTICE

/* A new socket has room for one message, so this never waits for the daemon. */
int godwit_engine_notice(const char *socket_path, enum godwit_notice code, const char *text)
{
	struct gw_msg m = {.type = GW_MSG_eng_notice};
	char clean[512];
	int sock, err;

	if (!socket_path || !text || !gw_engine_notice_kind(code))
		return GW_EINVAL;
	m.u.eng_notice.kind = (uint8_t)gw_engine_notice_kind(code);
	m.u.eng_notice.code = (uint8_t)code;
	m.u.eng_notice.text = (struct gw_text){.p = clean, .n = gw_utf8_clean(clean, sizeof clean, text)};
	err = gw_seq_connect(socket_path, &sock, NULL);
	if (err)
		return err;
	err = send_message(sock, &m, NULL, 0);
	close(sock);
	return err;
}

static struct gw_text text_of(const char *s)
{
	return (struct gw_text){.p = s, .n = strlen(s)};
}

static int send_hello(struct godwit_engine *e)
{
	struct gw_msg m = {.type = GW_MSG_eng_hello};
	struct gw_m_eng_hello *h = &m.u.eng_hello;
	int known = gw_client_state(e->client) != GW_CLIENT_DETACHED; /* to a daemon: what was claimed first may be over */
	struct gw_attempt doubt;
	int fd, err;

	h->protocol = 1;
	h->engine = text_of(e->engine);
	h->engine_version = text_of(e->engine_version);
	h->quantisation = text_of(e->quantisation);
	h->converts_to = text_of(e->converts_to);
	h->device = text_of(e->device);
	h->address = text_of(e->address);
	h->loader_copies = e->loader_copies != 0;
	h->keeps_kv_cache = e->keeps_kv_cache != 0;
	h->batches = e->dev.ops->read != NULL;
	h->pid = (uint32_t)getpid();
	h->start_ticks = gw_process_stat(0, GW_PROCESS_START_TICKS);
	memcpy(h->instance, e->instance, sizeof h->instance);
	h->rank = e->rank;
	h->ranks = e->ranks;
	h->apply = e->in_process || gw_lib_reads_itself(e) ? 2 : 1;
	memcpy(h->run, known ? gw_client_run(e->client) : e->run, sizeof h->run);
	h->version = known ? gw_client_claim(e->client) : e->version;
	h->computes = e->attached && gw_client_version(e->client) != GW_VERSION_NONE;
	h->doubt = gw_client_in_doubt(e->client, &doubt, &h->doubt_to) != 0;
	if (h->doubt) {
		memcpy(h->doubt_coordinator, doubt.coordinator, sizeof h->doubt_coordinator);
		h->doubt_number = doubt.number;
	}
	if (!e->files.n)
		return gw_lib_link_send(e, &m, NULL, 0);
	err = gw_lib_files_share(e, &fd);
	if (!err) {
		err = gw_lib_link_send(e, &m, &fd, 1);
		close(fd);
	}
	return err;
}

static int send_segments(struct godwit_engine *e)
{
	int err = 0;

	for (uint32_t i = 0; !err && i < e->segment_n; i++) {
		struct gw_msg m = {.type = GW_MSG_eng_segment};

		m.u.eng_segment = (struct gw_m_eng_segment){.id = i, .kind = GW_SHARE_MEMFD, .bytes = e->mem[i].bytes};
		err = e->dev.dev ? gw_lib_device_tell(e, i) : gw_lib_link_send(e, &m, &e->segments[i].fd, 1);
	}
	return err;
}

static int send_tensors(struct godwit_engine *e)
{
	struct gw_r_eng_tensor rows[256];
	struct gw_msg m = {.type = GW_MSG_eng_tensors};
	size_t bytes = 0, n = 0;
	int err = 0;

	for (size_t i = 0; !err && i < e->tensor_n; i++) {
		const struct gw_lib_tensor *t = &e->tensors[i];

		rows[n++] = (struct gw_r_eng_tensor){.name = text_of(t->name), .dtype = t->dtype,
						     .shape = {.p = t->shape_bytes, .n = 8 * t->dims}};
		bytes += strlen(t->name) + 96;
		if (n < 256 && bytes < ROWS_BYTES && i + 1 < e->tensor_n)
			continue;
		m.u.eng_tensors.rows.v = rows;
		m.u.eng_tensors.rows.n = n;
		err = gw_lib_link_send(e, &m, NULL, 0);
		n = bytes = 0;
	}
	return err;
}

static int send_table(struct godwit_engine *e, const uint32_t *v, uint64_t n, uint32_t id)
{
	struct gw_msg m = {.type = GW_MSG_eng_table};
	uint8_t bytes[4 * TABLE_ENTRIES];
	int err = 0;

	for (uint64_t i = 0; !err && i < n; i += TABLE_ENTRIES) {
		size_t k = n - i < TABLE_ENTRIES ? (size_t)(n - i) : TABLE_ENTRIES;

		for (size_t j = 0; j < k; j++)
			gw_put_le32(bytes + 4 * j, v[i + j]);
		m.u.eng_table = (struct gw_m_eng_table){.id = id, .entries = {.p = bytes, .n = 4 * k}};
		err = gw_lib_link_send(e, &m, NULL, 0);
	}
	return err;
}

static struct gw_bytes digits_of(const struct gw_layout *l, unsigned axis, uint8_t *bytes)
{
	for (unsigned i = 0; i < l->digits[axis]; i++) {
		gw_put_le64(bytes + 16 * i, l->digit[axis][i].radix);
		gw_put_le64(bytes + 16 * i + 8, l->digit[axis][i].stride);
	}
	return (struct gw_bytes){.p = bytes, .n = 16 * l->digits[axis]};
}

/* A layout follows its tables. */
static int send_layouts(struct godwit_engine *e, uint32_t *tables)
{
	struct gw_msg m = {.type = GW_MSG_eng_layouts};
	int err = 0;

	*tables = 0;
	for (size_t i = 0; !err && i < e->layout_n; i++) {
		const struct gw_layout *l = e->layouts[i];
		uint8_t digits[2][16 * GW_LAYOUT_DIGITS_MAX];
		struct gw_r_eng_layout row = {.width = (uint8_t)l->width, .parts = (uint8_t)l->parts,
					      .parts_axis = (uint8_t)l->parts_axis, .unit_bits = (uint8_t)l->unit_bits,
					      .codec = (uint8_t)l->codec, .xor_bits = l->xor_bits};
		uint32_t table[2] = {0, 0};

		for (unsigned a = 0; !err && a < 2; a++)
			if (l->table[a]) {
				err = send_table(e, l->table[a], l->table_n[a], *tables);
				table[a] = ++*tables;
			}
		row.row_table = table[0];
		row.col_table = table[1];
		row.row_digits = digits_of(l, 0, digits[0]);
		row.col_digits = digits_of(l, 1, digits[1]);
		if (l->codec == GW_CODEC_VALUES)
			row.values = (struct gw_bytes){.p = l->values, .n = l->unit_bits == 4 ? 16 : 256};
		m.u.eng_layouts.rows.v = &row;
		m.u.eng_layouts.rows.n = 1;
		if (!err)
			err = gw_lib_link_send(e, &m, NULL, 0);
	}
	return err;
}

static int send_maps(struct godwit_engine *e)
{
	struct gw_msg m = {.type = GW_MSG_eng_maps};
	int err = 0;

	for (size_t i = 0; !err && i < e->map_n; i += 256) {
		m.u.eng_maps.rows.v = e->maps + i;
		m.u.eng_maps.rows.n = e->map_n - i < 256 ? e->map_n - i : 256;
		err = gw_lib_link_send(e, &m, NULL, 0);
	}
	return err;
}

static int send_opaques(struct godwit_engine *e)
{
	struct gw_r_eng_opaque rows[256];
	struct gw_msg m = {.type = GW_MSG_eng_opaques};
	size_t bytes = 0, n = 0;
	int err = 0;

	for (size_t i = 0; !err && i < e->opaque_n; i++) {
		rows[n++] = (struct gw_r_eng_opaque){.name = text_of(e->opaques[i].name), .reason = e->opaques[i].reason};
		bytes += strlen(e->opaques[i].name) + 16;
		if (n < 256 && bytes < ROWS_BYTES && i + 1 < e->opaque_n)
			continue;
		m.u.eng_opaques.rows.v = rows;
		m.u.eng_opaques.rows.n = n;
		err = gw_lib_link_send(e, &m, NULL, 0);
		n = bytes = 0;
	}
	return err;
}

static int declare(struct godwit_engine *e)
{
	struct gw_msg m = {.type = GW_MSG_eng_attach};
	uint32_t tables = 0;
	int err = send_hello(e);

	if (!err)
		err = send_segments(e);
	if (!err)
		err = send_tensors(e);
	if (!err)
		err = send_layouts(e, &tables);
	if (!err)
		err = send_maps(e);
	if (!err)
		err = send_opaques(e);
	m.u.eng_attach = (struct gw_m_eng_attach){.segments = (uint32_t)e->segment_n, .tensors = (uint32_t)e->tensor_n,
						  .maps = (uint32_t)e->map_n, .opaques = (uint32_t)e->opaque_n,
						  .tables = tables, .layouts = (uint32_t)e->layout_n};
	return err ? err : gw_lib_link_send(e, &m, NULL, 0);
}

/* --- the connection --- */

/* The daemon has gone, so no list will come for changes that none names yet. */
static void discard_unlisted(struct godwit_engine *e)
{
	const uint32_t name = e->dev.dev ? gw_cuda_kept_name(e->dev) : 0;

	for (int i = 0; i < GW_LIB_PAIRS; i++)
		if (gw_lib_kept_name(&e->pairs[i]) == name)
			return;
	gw_cuda_discard_kept(e->dev, name);
}

static void unmap_pair(struct godwit_engine *e, const void *list, int is_replaced)
{
	if (e->dev.ops->rest && !is_replaced) /* Otherwise the GPU already has the next list. */
		e->dev.ops->rest(e->dev.dev);
	for (int i = 0; i < GW_LIB_PAIRS; i++)
		if (e->pairs[i].list.p && e->pairs[i].list.p == list) {
			if (e->dev.dev)
				gw_cuda_discard_kept(e->dev, gw_lib_kept_name(&e->pairs[i]));
			gw_shm_discard(&e->pairs[i].list);
			gw_shm_unmap(&e->pairs[i].page);
			memset(&e->pairs[i], 0, sizeof e->pairs[i]);
		}
}

static void hang_up(struct godwit_engine *e)
{
	const struct gw_client_event *unanswered = gw_lib_intake_end(e);

	if (unanswered)
		unmap_pair(e, unanswered->list, 0);
	gw_lib_reader_stop(e);
	discard_unlisted(e);
	if (e->sock >= 0)
		close(e->sock); /* which also ends its watch */
	e->sock = -1;
}

static int lost(struct godwit_engine *e)
{
	struct gw_client_event ev = {.kind = GW_CE_LOST};

	if (e->sock < 0)
		return 0;
	hang_up(e);
	push(e, GODWIT_LOST);
	return gw_lib_link_step(e, &ev);
}

/* What is refused for a reason that will not go away by itself is tried again ever more seldom. */
static void try_later(struct godwit_engine *e, int err)
{
	if (!gw_err_retryable(err))
		e->retry_ns = e->retry_ns < refused_ns ? refused_ns :
			      e->retry_ns < refused_max_ns / 2 ? e->retry_ns * 2 : refused_max_ns;
}

/* GPU memory that was freed or moved is not there to be said. */
static void push_unsaid(struct godwit_engine *e, int err)
{
	struct godwit_event *ev = push(e, GODWIT_REFUSED);

	ev->err = err;
	memcpy(ev->text, e->why.text, sizeof ev->text);
	try_later(e, err);
}

int gw_lib_link_open(struct godwit_engine *e)
{
	int err = gw_seq_connect(e->path, &e->sock, NULL);

	if (err) {
		e->sock = -1;
		return err;
	}
	err = watch(e, e->sock);
	if (!err)
		err = declare(e);
	/* A daemon that refuses closes before all is read; its answer is there to be received all the same. */
	if (err && err != GW_ECLOSED)
		hang_up(e);
	if (err == GW_EINVAL)
		push_unsaid(e, err);
	return err == GW_ECLOSED ? 0 : err;
}

void gw_lib_link_detach(struct godwit_engine *e)
{
	const struct itimerspec never = {0};
	uint64_t n;

	if (e->sock >= 0) {
		struct gw_msg m = {.type = GW_MSG_eng_bye};

		m.u.eng_bye.text = text_of("the engine is shutting down");
		(void)gw_lib_link_send(e, &m, NULL, 0);
	}
	hang_up(e);
	e->detached = 1;
	e->event_n = 0;
	(void)!read(e->eventfd, &n, sizeof n);
	(void)timerfd_settime(e->timer, 0, &never, NULL);
}

/* Whether the engine has detached, which it does after a sticky CUDA error. GODWIT_POISONED is then its last event. */
static int has_left(struct godwit_engine *e)
{
	struct gw_diag why = {""};
	struct godwit_event *ev;

	if (e->detached || !gw_lib_report_fault(e, &why))
		return e->detached;
	gw_lib_link_detach(e);
	e->fault = why;
	ev = push(e, GODWIT_POISONED);
	ev->err = GW_EDEVICE;
	memcpy(ev->text, why.text, sizeof ev->text);
	return 1;
}

void gw_lib_link_fini(struct godwit_engine *e)
{
	gw_lib_link_detach(e);
	for (int i = 0; i < GW_LIB_PAIRS; i++) {
		gw_shm_unmap(&e->pairs[i].list);
		gw_shm_unmap(&e->pairs[i].page);
	}
	close(e->epoll);
	close(e->timer);
	close(e->eventfd);
	gw_arena_reset(&e->arena);
}

/* --- in --- */

/* Maps what came with eng_stage; a pair that cannot be mapped is left out, and the machine says so to the daemon. */
static void map_pair(struct godwit_engine *e, const int *fds, size_t n, struct gw_client_event *ev)
{
	struct gw_lib_pair *p = NULL;
	uint64_t list_n, page_n;

	for (int i = 0; i < GW_LIB_PAIRS && !p; i++)
		if (!e->pairs[i].list.p)
			p = &e->pairs[i];
	if (!p || n != 2 || gw_memfd_check(fds[0], GW_SEAL_SIZE, SIZE_MAX / 2, &list_n, NULL) ||
	    gw_memfd_check(fds[1], GW_SEAL_SIZE, SIZE_MAX / 2, &page_n, NULL) || list_n == 0 || page_n == 0)
		return;
	if (gw_shm_map(fds[0], list_n, 1, &p->list))
		return;
	if (gw_shm_map(fds[1], page_n, 1, &p->page)) {
		gw_shm_unmap(&p->list);
		memset(&p->list, 0, sizeof p->list);
		return;
	}
	ev->list = p->list.p;
	ev->list_n = list_n;
	ev->page = p->page.p;
	ev->page_n = page_n;
}

static void push_refused(struct godwit_engine *e, const struct gw_m_eng_refused *m)
{
	struct godwit_event *ev = push(e, GODWIT_REFUSED);

	ev->err = m->err < 0 && m->err > -1000 ? (int)m->err : GW_EACCESS;
	if (ev->err == GW_EIMPORT)
		e->own = 1; /* the next time the daemon asks for what it wants to read */
	try_later(e, ev->err);
	if (m->element == UINT64_MAX)
		snprintf(ev->text, sizeof ev->text, "%.*s", (int)m->text.n, m->text.p);
	else
		snprintf(ev->text, sizeof ev->text, "%.*s; first at element %llu: expected bits 0x%llx, found 0x%llx",
			 (int)m->text.n, m->text.p, (unsigned long long)m->element, (unsigned long long)m->expected,
			 (unsigned long long)m->found);
}

static int do_action(struct godwit_engine *e, const struct gw_client_action *a, const struct gw_client_event *in, int *close_it)
{
	struct godwit_event *ev;

	switch (a->kind) {
	case GW_CA_SEND:
		if (a->msg.type == GW_MSG_eng_staged && !a->msg.u.eng_staged.err && gw_op_ok(GW_OP_CHECK, &in->found) &&
		    gw_lib_prepare_begin(e, &in->msg->u.eng_stage, in->list))
			push(e, GODWIT_PREPARE)->version = a->msg.u.eng_staged.to;
		else if (gw_lib_link_send(e, &a->msg, NULL, 0))
			*close_it = 1;
		break;
	case GW_CA_DROP_LIST:
		if (a->list != in->list) /* not one that it has just refused */
			gw_lib_prepare_forget(e);
		unmap_pair(e, a->list, in->list && a->list != in->list);
		break;
	case GW_CA_ATTACHED:
		e->guards = 0;
		e->retry_ns = retry_ns;
		ev = push(e, GODWIT_ATTACHED);
		ev->version = a->version;
		memcpy(ev->run, gw_client_run(e->client), sizeof ev->run);
		break;
	case GW_CA_REFUSED:
		push_refused(e, &in->msg->u.eng_refused);
		break;
	case GW_CA_PAUSE:
		push(e, GODWIT_PAUSE)->version = a->version;
		break;
	case GW_CA_RESUME:
		ev = push(e, GODWIT_RESUME);
		ev->version = a->version;
		memcpy(ev->run, gw_client_run(e->client), sizeof ev->run);
		break;
	case GW_CA_RELOAD:
		ev = push(e, GODWIT_RELOAD);
		ev->version = a->version;
		memcpy(ev->run, gw_client_run(e->client), sizeof ev->run);
		memcpy(ev->text, a->text, sizeof a->text);
		break;
	case GW_CA_POISONED:
		e->guards = e->guards && strcmp(a->text, GW_ENGINE_WAITS_TEXT) != 0;
		e->is_held = e->guards;
		memcpy(push(e, GODWIT_POISONED)->text, a->text, sizeof a->text);
		break;
	case GW_CA_CLOSE:
		*close_it = 1;
		break;
	}
	return 0;
}

int gw_lib_link_step(struct godwit_engine *e, struct gw_client_event *ev)
{
	struct gw_client_actions out;
	int err = 0, close_it = 0;

	if (e->detached)
		return 0;
	ev->now_ns = gw_clock_mono_ns();
	gw_client_step(e->client, ev, &out);
	if (has_left(e))
		return 0;
	for (size_t i = 0; i < out.n && !err; i++)
		err = do_action(e, &out.v[i], ev, &close_it);
	set_timer(e);
	if (!err && close_it)
		err = lost(e);
	return err;
}

static int take_message(struct godwit_engine *e, struct gw_client_event *ev)
{
	const int err = gw_lib_link_step(e, ev);

	for (int i = 0; ev->list && i < GW_LIB_PAIRS; i++)
		if (e->pairs[i].list.p == ev->list) /* the client kept it */
			gw_lib_place_list(e, ev->list);
	return err;
}

static int receive(struct godwit_engine *e)
{
	static const size_t fds_max = 2;
	uint8_t *frame = malloc(FRAME_MAX);
	int err = frame ? 0 : GW_ENOMEM;

	while (!err && e->sock >= 0 && !e->is_held) {
		struct gw_client_event ev = {.kind = GW_CE_MSG};
		struct gw_msg m;
		int fds[2];
		size_t n, nfds = 0;

		if (e->intake.is_running) { /* A later message must not overtake its own. */
			if (gw_seq_wait(e->intake.done_fd, 0, 0))
				break;
			err = take_message(e, gw_lib_intake_end(e));
			continue;
		}
		err = gw_seq_recv(e->sock, frame, FRAME_MAX, &n, fds, fds_max, &nfds);
		if (err == GW_EAGAIN) {
			err = 0;
			break;
		}
		if (!err)
			err = gw_msg_decode(frame, n, &e->arena, &m);
		if (err == GW_EUNKNOWN) {
			err = 0; /* a newer daemon may say more */
		} else if (err) {
			err = lost(e);
		} else {
			if (m.type == GW_MSG_eng_stage)
				map_pair(e, fds, nfds, &ev);
			ev.msg = &m;
			if (m.type != GW_MSG_eng_reader)
				err = gw_lib_intake_begin(e, &ev) ? 0 : take_message(e, &ev);
			else if (nfds != 2 || gw_lib_reader_start(e, &m.u.eng_reader, fds))
				err = lost(e);
		}
		gw_seq_close_fds(fds, nfds);
		gw_arena_reset(&e->arena);
	}
	free(frame);
	return err;
}

int gw_lib_link_work(struct godwit_engine *e)
{
	struct gw_client_event tick = {.kind = GW_CE_TICK};
	uint64_t n;
	int due = read(e->timer, &n, sizeof n) == sizeof n, err;

	if (has_left(e))
		return 0;
	if (e->sock < 0 && gw_client_state(e->client) != GW_CLIENT_SETTLING &&
	    gw_client_state(e->client) != GW_CLIENT_RELOADING) {
		/* At once at first, then at the timer's pace. */
		if (due || e->timer_ns == 0)
			(void)gw_lib_link_open(e);
		set_timer(e);
	}
	err = receive(e);
	if (!err && due)
		err = gw_lib_link_step(e, &tick);
	return has_left(e) ? 0 : err;
}
