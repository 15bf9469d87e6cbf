#include "sim.h"

#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/log.h"
#include "base/num.h"
#include "wire/codec.h"
#include "wire/follows.h"

void sim_fail(const struct sim *s, const struct sim_host *h, const char *fmt, ...)
{
	va_list ap;

	fflush(stdout);
	fprintf(stderr, "SIMULATION FAILED: story %s, seed %llu, at %.6f s, event %llu", s->story ? s->story : "-",
		(unsigned long long)s->config.seed, (double)s->now_ns / 1e9, (unsigned long long)s->events);
	if (h)
		fprintf(stderr, ", host %d (region %d)", h->index, h->region);
	fprintf(stderr, ": ");
	va_start(ap, fmt);
	vfprintf(stderr, fmt, ap);
	va_end(ap);
	fprintf(stderr, "\n");
	exit(1);
}

void sim_trace(struct sim *s, uint64_t a, uint64_t b, uint64_t c)
{
	const uint64_t v[] = {s->now_ns, a, b, c};

	for (size_t i = 0; i < 4; i++)
		s->trace = (s->trace ^ s->trace >> 32 ^ v[i]) * 0x9e3779b97f4a7c15u;
}

void *sim_alloc(size_t n)
{
	void *p = malloc(n);

	if (!p)
		abort();
	explicit_bzero(p, n); /* of malloc and memset the compiler makes calloc */
	return p;
}

static int region_of(const struct sim_config *c, int host)
{
	const int mixed = c->regions - (c->behind_nat != 0);

	if (c->alone)
		return host ? 1 + host % (c->regions - 1) : 0;
	return c->behind_nat && host >= c->hosts - c->undialable ? mixed : host % mixed;
}

struct sim *sim_new(const struct sim_config *config)
{
	struct sim *s = calloc(1, sizeof *s);

	if (!s || config->hosts > SIM_HOSTS_MAX || config->regions > SIM_REGIONS_MAX)
		abort();
	s->config = *config;
	s->now_ns = SECOND; /* zero is "never" in places */
	s->head_version = -1;
	gw_rng_init(&s->rng, config->seed);
	gw_heap_init(&s->heap);
	gw_actions_init(&s->actions);
	gw_arena_init(&s->arrived, 4 << 20);
	gw_map_init(&s->links, 1);
	gw_map_init(&s->signed_records, 2);
	s->hosts = calloc((size_t)config->hosts, sizeof *s->hosts);
	s->group = calloc((size_t)config->hosts, sizeof *s->group);
	if (!s->hosts || !s->group)
		abort();
	for (int a = 0; a < config->regions; a++)
		for (int b = a; b < config->regions; b++) {
			s->delay_ns[a][b] = s->delay_ns[b][a] =
				a == b ? MS / 4 : 10 * MS + gw_rng_below(&s->rng, 70 * MS);
			/* On a line, the trainer's at its end: what is near in the table is near in the network. */
			s->cost[a][b] = s->cost[b][a] = (uint32_t)(b - a);
		}
	for (int i = 0; i < config->hosts; i++) {
		struct sim_host *h = &s->hosts[i];

		h->index = i;
		h->region = region_of(config, i);
		h->served = -1;
		h->record = sim_record_new(s, i, EPOCH_NS);
	}
	return s;
}

static void later_free(void *p)
{
	struct sim_later *l = p;

	if (l->frame) {
		free(l->frame->bytes);
		free(l->frame);
	}
	if (l->kind == SIM_FEED && l->ev.record)
		gw_member_record_unref(l->ev.record);
	free(l->owned);
	free(l);
}

/* --- members kept --- */

static size_t count_kinds(struct gw_mesh_kinds k)
{
	return k.in + k.dead + k.left;
}

static void know(struct sim_host *h, struct gw_member_record *const *v, struct gw_mesh_kinds k)
{
	struct gw_member_record **old = h->known;
	size_t n = count_kinds(k), old_n = count_kinds(h->known_of);

	h->known = calloc(n + 1, sizeof *h->known);
	if (!h->known)
		abort();
	for (size_t i = 0; i < n; i++)
		h->known[i] = gw_member_record_ref(v[i]);
	h->known_of = k;
	for (size_t i = 0; i < old_n; i++)
		gw_member_record_unref(old[i]);
	free(old);
	if (!v) {
		free(h->known);
		h->known = NULL;
	}
}

/* As daemon/state/members.h. */
static void keep_members(struct sim *s, struct sim_host *h)
{
	const struct gw_mesh *m = s->config.ops->mesh(h->machine);
	struct gw_member_record **v;
	struct gw_mesh_kinds k;

	if (s->config.settled) /* it will start knowing all */
		return;
	v = calloc((size_t)s->config.hosts, sizeof *v);
	if (!v)
		abort();
	k = gw_mesh_known(m, v, (size_t)s->config.hosts);
	if (count_kinds(k))
		know(h, v, k);
	h->known_table = gw_mesh_roster(m)->digest;
	h->known_ns = s->now_ns;
	free(v);
}

/* At the first event when it is due: that is late rather than early. */
static void look_at_members(struct sim *s, struct sim_host *h)
{
	if (!s->config.settled && gw_mesh_roster(s->config.ops->mesh(h->machine))->digest != h->known_table &&
	    s->now_ns >= gw_mesh_keep_at(h->known_ns, count_kinds(h->known_of)))
		keep_members(s, h);
}

static void signed_free(void *p)
{
	struct gw_event *ev = p;

	free((void *)(uintptr_t)ev->raw.p);
	free((void *)(uintptr_t)ev->head);
	free(ev);
}

void sim_free(struct sim *s)
{
	sim_check_world(s);
	while (gw_heap_top(&s->heap))
		later_free(gw_heap_pop(&s->heap).ptr);
	gw_heap_free(&s->heap);
	for (int r = 0; r < s->config.regions; r++)
		gw_heap_free(&s->window.heaps[r]);
	gw_actions_free(&s->actions);
	gw_arena_reset(&s->arrived);
	for (int i = 0; i < s->config.hosts; i++) {
		struct sim_host *h = &s->hosts[i];

		if (h->machine)
			s->config.ops->free(h->machine);
		gw_member_record_unref(h->record);
		for (int k = 0; k < SIM_SLOTS; k++)
			free(h->slots[k].p);
		sim_store_free(h);
		sim_liar_free(h);
		know(h, NULL, (struct gw_mesh_kinds){0, 0, 0});
	}
	sim_net_free(s);
	gw_map_free(&s->signed_records, signed_free);
	for (size_t i = 0; i < s->object_count; i++) {
		free(s->objects[i]->raw);
		free(s->objects[i]->digests);
		free(s->objects[i]);
	}
	free(s->objects);
	free(s->hosts);
	free(s->group);
	free(s);
}

int sim_index(const struct sim_host *h, const struct sim *s, gw_host handle)
{
	const struct gw_roster_entry *e = gw_roster_at(gw_mesh_roster(s->config.ops->mesh(h->machine)), handle);

	return e ? sim_identity_index(e->record->identity) : -1;
}

gw_host sim_handle(const struct sim *s, const struct sim_host *h, int index)
{
	const struct gw_roster_entry *e;

	if (!h->machine)
		return GW_HOST_NONE;
	e = gw_roster_find(gw_mesh_roster(s->config.ops->mesh(h->machine)), s->hosts[index].record->identity);
	return e ? e->host : GW_HOST_NONE;
}

static void schedule(struct sim *s, uint64_t at_ns, struct sim_later *l)
{
	struct sim_window *w = &s->window;
	struct gw_heap *heap = &s->heap;
	int host = l->host < 0 ? 0 : l->host;

	if (at_ns < w->end_ns && s->hosts[host].region >= w->region)
		heap = &w->heaps[s->hosts[host].region];
	else
		at_ns = gw_max_u64(at_ns, w->end_ns);
	if (gw_heap_push(heap, at_ns, (uint64_t)host, l))
		abort();
}

struct sim_later *sim_at(struct sim *s, uint64_t at_ns, enum sim_kind kind, int host)
{
	struct sim_later *l = sim_alloc(sizeof *l);

	l->kind = kind;
	l->host = host;
	l->life = host >= 0 ? s->hosts[host].life : 0;
	schedule(s, at_ns, l);
	return l;
}

void sim_call_at(struct sim *s, uint64_t at_ns, void (*call)(struct sim *s, void *ctx), void *ctx)
{
	struct sim_later *l = sim_at(s, at_ns, SIM_CALL, -1);

	l->call = call;
	l->ctx = ctx;
}

void sim_feed_later(struct sim *s, int host, uint64_t delay_ns, const struct gw_event *ev)
{
	struct sim_later *l = sim_at(s, s->now_ns + delay_ns, SIM_FEED, host);

	l->ev = *ev;
	/* The event gets its own bitmap, because the object may be dropped before the event is delivered. */
	if (ev->have)
		l->ev.have = l->owned = memcpy(sim_alloc(ev->piece_count / 8 + 1), ev->have, ev->piece_count / 8 + 1);
}

/* --- actions --- */

struct gw_bytes sim_slot(const struct sim_host *h, const char *name)
{
	for (int i = 0; i < SIM_SLOTS; i++)
		if (h->slots[i].name && !strcmp(h->slots[i].name, name))
			return (struct gw_bytes){h->slots[i].p, h->slots[i].n};
	return (struct gw_bytes){NULL, 0};
}

static void persist(struct sim *s, struct sim_host *h, const struct gw_action *a)
{
	for (int i = 0; i < SIM_SLOTS; i++) {
		struct sim_slot *slot = &h->slots[i];

		if (slot->name && strcmp(slot->name, a->slot) != 0)
			continue;
		slot->name = a->slot;
		slot->p = realloc(slot->p, a->data.n + 1);
		if (!slot->p)
			abort();
		memcpy(slot->p, a->data.p, a->data.n);
		slot->n = a->data.n;
		return;
	}
	sim_fail(s, h, "more slots than a host has");
}

static struct sim_frame *frame_new(const struct sim_host *h, int to, uint8_t *bytes, size_t n)
{
	struct sim_frame *f = sim_alloc(sizeof *f);

	if (!bytes)
		abort();
	f->bytes = bytes;
	f->n = n;
	f->from = h->index;
	f->to = to;
	return f;
}

/* A message that this release does not know, or one that is over its limits: table_buckets with 513 bytes. */
static void send_newer(struct sim *s, const struct sim_host *h, int to)
{
	static const uint8_t unknown[] = {0x93, 0xcd, 0xff, 0xff, 7, 0xc3}, larger[5 + 513] = {0x92, GW_MSG_table_buckets, 0xc5, 2, 1};
	const size_t n = gw_rng_below(&s->rng, 2) ? sizeof larger : sizeof unknown;
	uint8_t *bytes = malloc(n);

	if (!bytes)
		abort();
	memcpy(bytes, n == sizeof larger ? larger : unknown, n);
	sim_net_send(s, frame_new(h, to, bytes, n));
}

/* One field more than this release knows, and now and then a whole message (proto/MESSAGES.md, "Growing"). */
static void speak_newer(struct sim *s, const struct sim_host *h, struct sim_frame *f)
{
	static const uint8_t field[] = {0x92, 1, 0xc3};

	if (f->bytes[0] >= 0x90 && f->bytes[0] < 0x9f) {
		f->bytes = realloc(f->bytes, f->n + sizeof field);
		if (!f->bytes)
			abort();
		memcpy(f->bytes + f->n, field, sizeof field);
		f->n += sizeof field;
		f->bytes[0]++;
	}
	if (gw_rng_below(&s->rng, 16) == 0)
		send_newer(s, h, f->to);
}

static void send_message(struct sim *s, struct sim_host *h, const struct gw_action *a)
{
	int to = sim_index(h, s, a->host), err;
	struct gw_msg m = *a->msg;
	struct sim_frame *f;
	struct gw_wr w;
	uint8_t *bytes;
	size_t n;

	if (to < 0)
		return;
	gw_wr_init(&w, 256 * 1024);
	if (h->liar)
		sim_liar_speaks(h, &m);
	err = gw_msg_encode(&m, &w);
	SIM_CHECK(s, h, !err, "a message of type %s does not encode: %s", gw_msg_name(a->msg->type), gw_err_text(err));
	gw_wr_take(&w, &bytes, &n);
	f = frame_new(h, to, bytes, n);
	f->bulk = a->bulk;
	if (s->config.newer && h->index % 2)
		speak_newer(s, h, f);
	sim_trace(s, (uint64_t)h->index << 32 | (uint64_t)to, gw_siphash13(5, 6, f->bytes, f->n), f->n);
	if (h->liar)
		sim_liar_repeats(s, h, f);
	sim_net_send(s, f);
}

static void health(struct sim_host *h, const struct gw_action *a)
{
	const struct gw_m_status_reply *r = &a->msg->u.status_reply;

	h->health_key = a->key;
	h->health_count = r->hosts.n;
	h->health_unreachable = h->health_serving = 0;
	for (size_t i = 0; i < r->hosts.n; i++) {
		h->health_unreachable += r->hosts.v[i].head < 0 && r->hosts.v[i].name.n > 0;
		h->health_serving += r->hosts.v[i].served >= 0;
	}
}

void sim_execute(struct sim *s, struct sim_host *h, const struct gw_action *a)
{
	struct sim_later *l;
	int to;

	sim_check_action(s, h, a);
	sim_trace(s, (uint64_t)a->kind, (uint64_t)h->index, a->at_ns ^ a->key);
	if (s->config.ops->act && s->config.ops->act(s, h, a))
		return;
	switch (a->kind) {
	case GW_ACT_TIMER:
		l = sim_at(s, gw_max_u64(a->at_ns, s->now_ns), SIM_FEED, h->index);
		l->ev.kind = GW_EV_TIMER;
		l->ev.key = a->key;
		break;
	case GW_ACT_SEND:
		send_message(s, h, a);
		break;
	case GW_ACT_CONNECT:
	case GW_ACT_DISCONNECT:
		to = sim_index(h, s, a->host);
		if (to >= 0)
			(a->kind == GW_ACT_CONNECT ? sim_net_connect : sim_net_disconnect)(s, h->index, to);
		break;
	case GW_ACT_PERSIST:
		persist(s, h, a);
		break;
	case GW_ACT_VERIFY_HEAD:
	case GW_ACT_VERIFY_MANIFEST:
	case GW_ACT_VERIFY_MEMBER:
		sim_verify(s, h, a);
		break;
	case GW_ACT_LOG:
		to = a->log->level <= GW_LOG_WARN && a->host != GW_HOST_NONE && a->host != GW_HOST_SELF
			     ? sim_index(h, s, a->host)
			     : -1;
		if (to >= 0 && !h->liar)
			s->hosts[to].named++;
		if (getenv("SIM_LOG"))
			fprintf(stderr, "%.3f host %d: %s (%d)\n", (double)s->now_ns / 1e9, h->index, a->log->text,
				a->host == GW_HOST_NONE ? -1 : sim_index(h, s, a->host));
		break;
	case GW_ACT_HEALTH:
		if (a->msg)
			health(h, a);
		break;
	case GW_ACT_MEMBER:
	case GW_ACT_TELL:
		break; /* mesh alone: nobody to tell */
	default:
		sim_store_action(s, h, a);
		break;
	}
}

void sim_feed(struct sim *s, int host, struct gw_event *ev)
{
	struct sim_host *h = &s->hosts[host];
	int err;

	if (!h->running)
		return;
	if (ev->kind != GW_EV_START)
		look_at_members(s, h);
	ev->now_ns = s->now_ns;
	ev->wall_ns = EPOCH_NS + s->now_ns;
	s->events++;
	if (ev->kind != GW_EV_START)
		sim_store_event(s, h, ev);
	sim_trace(s, (uint64_t)ev->kind, (uint64_t)host, ev->key);
	gw_actions_reset(&s->actions);
	err = s->config.ops->step(h->machine, ev, &s->actions);
	SIM_CHECK(s, h, !err, "step says %s", gw_err_text(err));
	for (size_t i = 0; i < s->actions.n; i++)
		sim_execute(s, h, &s->actions.v[i]);
	sim_check_host(s, h);
}

/* --- hosts --- */

static void start_host(struct sim *s, struct sim_host *h)
{
	struct gw_event ev = {.kind = GW_EV_START};

	h->life++;
	h->judged = 0;
	h->running = h->started = 1;
	h->left = 0;
	h->frozen_until_ns = 0;
	if (s->config.ops->make(s, h, &h->machine))
		sim_fail(s, h, "cannot make the machine");
	sim_feed(s, h->index, &ev);
	sim_store_event(s, h, &ev);
}

/* As if the news of all starts were through: ten thousand hosts would send each other a thousand million lines first. */
static void settle(struct sim *s, struct sim_host *h)
{
	struct gw_roster *r = (struct gw_roster *)(uintptr_t)gw_mesh_roster(s->config.ops->mesh(h->machine));

	for (gw_host i = 1; i < r->n; i++) {
		struct gw_roster_entry *e = gw_roster_at(r, i);

		gw_roster_set(r, e, GW_MEMBER_ALIVE, 1);
		if (!s->config.followers) /* As the node would have heard. Otherwise the hosts have to find out. */
			e->follows = GW_FOLLOWS_ALL;
	}
	know(h, NULL, (struct gw_mesh_kinds){0, 0, 0});
}

/* The records of all hosts that are there at first, in an order of this host's own: handles differ everywhere. */
static void start_knowing_all(struct sim *s, struct sim_host *h)
{
	struct gw_member_record **v = calloc((size_t)s->config.hosts, sizeof *v);
	size_t n = 0;

	for (int i = 0; i < s->config.hosts; i++)
		if (s->hosts[i].started || i < s->config.hosts - s->config.undialable - s->config.late ||
		    i >= s->config.hosts - s->config.undialable)
			v[n++] = s->hosts[i].record;
	for (size_t i = n; i > 1; i--) {
		size_t j = gw_rng_below(&s->rng, i);
		struct gw_member_record *t = v[i - 1];

		v[i - 1] = v[j];
		v[j] = t;
	}
	know(h, v, (struct gw_mesh_kinds){n, 0, 0});
	start_host(s, h);
	if (s->config.settled)
		settle(s, h);
	free(v);
}

struct boot {
	int host;
};

static void boot_one(struct sim *s, void *ctx)
{
	struct boot *b = ctx;

	start_knowing_all(s, &s->hosts[b->host]);
	free(b);
}

void sim_boot(struct sim *s)
{
	int dialable = s->config.hosts - s->config.undialable;

	for (int i = 0; i < s->config.hosts; i++) {
		struct boot *b;

		if (i >= dialable - s->config.late && i < dialable)
			continue;
		b = malloc(sizeof *b);
		if (!b)
			abort();
		b->host = i;
		sim_call_at(s, s->now_ns + gw_rng_below(&s->rng, SECOND), boot_one, b);
	}
	sim_run(s, SECOND);
}

void sim_join(struct sim *s, int host, int via)
{
	struct gw_event ev = {.kind = GW_EV_MEMBER_RECORD, .host = GW_HOST_NONE, .record = s->hosts[host].record};

	sim_feed(s, via, &ev);
	keep_members(s, &s->hosts[via]);
	know(&s->hosts[host], &s->hosts[via].record, (struct gw_mesh_kinds){1, 0, 0});
	start_host(s, &s->hosts[host]);
}

static void stop(struct sim *s, struct sim_host *h, int silent)
{
	sim_net_host_gone(s, h->index, silent);
	h->running = 0;
	h->life++;
	s->config.ops->free(h->machine);
	h->machine = NULL;
	sim_store_crash(h);
}

void sim_crash(struct sim *s, int host, int silent)
{
	stop(s, &s->hosts[host], silent);
	if (silent) {
		s->hosts[host].started = 0; /* dials are not even refused */
		s->hosts[host].served = -1; /* the engine went with it */
	}
}

void sim_restart(struct sim *s, int host)
{
	(s->config.settled ? start_knowing_all : start_host)(s, &s->hosts[host]);
}

static void stop_later(struct sim *s, void *ctx)
{
	struct sim_host *h = ctx;

	if (!h->running)
		return;
	keep_members(s, h);
	stop(s, h, 0);
}

void sim_leave(struct sim *s, int host)
{
	struct gw_event ev = {.kind = GW_EV_LEAVE};

	sim_feed(s, host, &ev);
	s->hosts[host].left = s->hosts[host].expected_dead = 1;
	sim_call_at(s, s->now_ns + SECOND / 2, stop_later, &s->hosts[host]);
}

void sim_freeze(struct sim *s, int host, uint64_t for_ns)
{
	s->hosts[host].frozen_until_ns = s->now_ns + for_ns;
}

void sim_partition(struct sim *s, int (*group)(const struct sim *s, int host))
{
	for (int i = 0; i < s->config.hosts; i++)
		s->group[i] = group(s, i);
	s->partitioned = 1;
	sim_net_cut(s);
}

void sim_heal(struct sim *s)
{
	s->partitioned = 0;
	sim_net_healed(s);
}

/* --- running --- */

static void happen(struct sim *s, struct sim_later *l)
{
	switch (l->kind) {
	case SIM_FEED:
		if (s->hosts[l->host].running && s->hosts[l->host].life == l->life)
			sim_feed(s, l->host, &l->ev);
		if (l->ev.record)
			gw_member_record_unref(l->ev.record);
		break;
	case SIM_FRAME:
		sim_net_frame(s, l->frame);
		break;
	case SIM_QUEUE:
		sim_net_queue(s, l->frame);
		break;
	case SIM_DIALED:
		sim_net_dialed(s, l);
		break;
	case SIM_LINK_TIMEOUT:
		sim_net_timeout(s, l);
		break;
	case SIM_CALL:
		l->call(s, l->ctx);
		break;
	}
	free(l->owned);
	free(l);
}

static inline __attribute__((always_inline)) void prefetch(const void *p, size_t n)
{
	for (size_t at = 0; p && at < n; at += 64)
		__builtin_prefetch((const char *)p + at);
}

/* Each event is another host's, so most time goes on waiting for memory. What the next ones need is asked for early:
 * first the event and its host (the key), a turn later what these point to. Inlined, or the compiler drops it as
 * without effect. */
static inline __attribute__((always_inline)) void look_ahead(const struct sim *s, const struct gw_heap *heap)
{
	const struct gw_heap_item *v = heap->items;

	if (heap->n < 3)
		return;
	for (int i = 1; i < 3; i++) {
		prefetch(v[i].ptr, sizeof(struct sim_later));
		prefetch(&s->hosts[v[i].key], offsetof(struct sim_host, links));
	}
	prefetch(((const struct sim_later *)v->ptr)->frame, sizeof(struct sim_frame));
	prefetch(s->hosts[v->key].machine, 256);
}

static void advance(struct sim *s, struct gw_heap *heap)
{
	struct gw_heap_item item = gw_heap_pop(heap);
	struct sim_later *l = item.ptr;
	struct sim_host *h = l->host >= 0 ? &s->hosts[l->host] : NULL;

	look_ahead(s, heap);
	s->now_ns = item.when_ns;
	/* Nothing reaches a host that does not run; it gets all of it, in order, when it does again. */
	if (h && h->frozen_until_ns > s->now_ns && (l->kind == SIM_FEED || l->kind == SIM_FRAME))
		schedule(s, h->frozen_until_ns, l);
	else
		happen(s, l);
}

/* All that happens before that time, region by region. */
static void advance_window(struct sim *s, uint64_t end_ns)
{
	struct sim_window *w = &s->window;

	w->end_ns = end_ns;
	w->region = 0;
	while (gw_heap_top(&s->heap) && gw_heap_top(&s->heap)->when_ns < end_ns) {
		struct gw_heap_item item = gw_heap_pop(&s->heap);

		schedule(s, item.when_ns, item.ptr);
	}
	for (; w->region < s->config.regions; w->region++)
		while (gw_heap_top(&w->heaps[w->region]))
			advance(s, &w->heaps[w->region]);
	w->end_ns = 0;
	s->now_ns = end_ns - 1;
}

void sim_run(struct sim *s, uint64_t for_ns)
{
	sim_run_until(s, for_ns, NULL, NULL);
}

int sim_run_until(struct sim *s, uint64_t for_ns, int (*done)(struct sim *s, void *ctx), void *ctx)
{
	uint64_t end = s->now_ns + for_ns, look = 0;

	while (gw_heap_top(&s->heap) && gw_heap_top(&s->heap)->when_ns <= end) {
		if (s->window.width_ns)
			advance_window(s, gw_min_u64(gw_heap_top(&s->heap)->when_ns + s->window.width_ns, end + 1));
		else
			advance(s, &s->heap);
		if (s->now_ns >= s->swept_ns + SIM_SWEEP_NS)
			sim_check_world(s);
		if (done && s->now_ns >= look) {
			look = s->now_ns + SECOND / 10;
			if (done(s, ctx))
				return 0;
		}
	}
	s->now_ns = end;
	return done ? (done(s, ctx) ? 0 : -1) : 0;
}
