/*
 * Model check of islands: the machine of island/flip.h on 2 and 3 hosts, with engines and daemons reduced to what matters
 * to it, and everything that may happen in every order: messages that arrive, are lost, doubled and overtake each other;
 * daemons that die and start again with what was durable; engines that die and start anew; hosts that are taken for dead,
 * rightly or not; reports and doubts that take too long. Breadth first, each state once.
 *
 *   HOSTS=n FAULTS=n DEPTH=n   one search instead of the usual ones: of n hosts, at most n faults and n steps
 *   LIMIT=n                    states at most, as far as whole levels go
 *   LINGER=1                   what hosts say about themselves stays on its way, too
 *   SEVERAL=1                  hosts have several engines, so that one alone needs a decision on record, too
 *
 * What must hold in every state: of the members of an attempt none computes with the new version while another went back to the
 * old one because of it; nobody computes with a mixture; nobody that reported goes back unless old was decided; without faults
 * nobody goes on before all have adopted. No two engines compute with different versions, unless a host with an engine that computes was
 * taken for dead. And from states picked all over: when all are up and messages flow again, all end with the new version.
 */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "island.h"

/* --- states, packed --- */

static int by_bytes(const void *a, const void *b)
{
	return memcmp(a, b, sizeof(struct message));
}

/* Runs of zeros are counted: most of a state is that. */
static size_t pack(struct world *w, uint8_t *out)
{
	const uint8_t *p = (const uint8_t *)w;
	size_t size = offsetof(struct world, net) + w->net_n * sizeof w->net[0], n = 0;

	for (unsigned i = 0; i < w->n; i++)
		(void)island_questions(w, i, 1);
	qsort(w->net, w->net_n, sizeof w->net[0], by_bytes);
	for (size_t i = 0; i < size;) {
		size_t run = 0;

		while (i + run + 16 <= size && run + 16 <= 255 && !memcmp(p + i + run, (uint8_t[16]){0}, 16))
			run += 16;
		while (i + run < size && run < 255 && !p[i + run])
			run++;
		if (run) {
			out[n++] = 0;
			out[n++] = (uint8_t)run;
			i += run;
		} else {
			out[n++] = p[i++];
		}
	}
	return n;
}

static void unpack(const uint8_t *in, size_t n, struct world *w)
{
	uint8_t *p = (uint8_t *)w;

	for (size_t i = 0; i < n; i++) {
		if (in[i]) {
			*p++ = in[i];
			continue;
		}
		memset(p, 0, in[++i]);
		p += in[i];
	}
}

static void hash(const uint8_t *p, size_t n, uint64_t h[2])
{
	h[0] = 0x9e3779b97f4a7c15u ^ n;
	h[1] = 0xc2b2ae3d27d4eb4fu + n;
	for (size_t i = 0; i < n; i++) {
		h[0] = (h[0] ^ p[i]) * 0x100000001b3u;
		h[0] ^= h[0] >> 29;
		h[1] = (h[1] + p[i] + 1) * 0xff51afd7ed558ccdu;
		h[1] ^= h[1] >> 32;
	}
}

struct seen {
	uint64_t (*v)[2];
	size_t n, cap;
};

/* 1 where it is new. */
static int see(struct seen *s, const uint64_t h[2])
{
	size_t i;

	if (s->n * 2 >= s->cap) {
		struct seen more = {.cap = s->cap ? s->cap * 2 : 1 << 16};

		more.v = calloc(more.cap, sizeof *more.v);
		if (!more.v)
			abort();
		for (size_t k = 0; k < s->cap; k++)
			if (s->v[k][0] | s->v[k][1])
				(void)see(&more, s->v[k]);
		free(s->v);
		*s = more;
	}
	for (i = h[0] & (s->cap - 1); s->v[i][0] | s->v[i][1]; i = (i + 1) & (s->cap - 1))
		if (s->v[i][0] == h[0] && s->v[i][1] == h[1])
			return 0;
	s->v[i][0] = h[0];
	s->v[i][1] = h[1];
	s->n++;
	return 1;
}

struct level {
	uint8_t *p;
	size_t n, cap, count;
};

static void keep(struct level *l, const struct path *path, const uint8_t *p, uint16_t n)
{
	size_t path_n = 2 + path->n * sizeof path->v[0];

	while (l->n + n + 2 + path_n > l->cap) {
		l->cap = l->cap ? l->cap * 2 : 1 << 20;
		l->p = realloc(l->p, l->cap);
		if (!l->p)
			abort();
	}
	memcpy(l->p + l->n, &n, 2);
	memcpy(l->p + l->n + 2, p, n);
	l->n += n + 2u;
	memcpy(l->p + l->n, path, path_n);
	l->n += path_n;
	l->count++;
}

/* --- for people --- */

static const char *const names[] = {
	"stage", "written", "write fails", "proven", "attach", "sure", "catch up", "deliver", "tick", "start daemon", "start engine", "see down", "see up",
	"lose", "double", "kill daemon", "kill engine", "mistake for dead", "report late", "doubt too long"};

static void go(struct path *p, const struct world *w, struct choice c)
{
	int message = c.what == DELIVER || c.what == LOSE || c.what == DOUBLE;

	if (p->n == PATH_MAX_STEPS)
		return;
	p->v[p->n].what = c.what;
	p->v[p->n].host = c.host;
	p->v[p->n].type = message ? w->net[c.arg].type : 0;
	p->v[p->n++].from = message ? w->net[c.arg].from : c.arg;
}

static void print_path(const struct path *p)
{
	printf("%s, after:\n", island_bad);
	for (unsigned i = 0; i < p->n; i++)
		printf("  host %u: %s %u, %u\n", p->v[i].host, names[p->v[i].what], p->v[i].type, p->v[i].from);
}

static void print_world(const struct world *w)
{
	for (unsigned i = 0; i < w->n; i++) {
		const struct host_state *h = &w->h[i];

		printf("  host %u: %s, phase %d, lead %d, engine %d instance %d computes %d memory %d attempt %d.%d\n", i, h->up ? "up" : "down",
		       (int)h->flip.part.phase, h->flip.lead.open, h->engine.at, h->engine.instance, h->engine.computes, h->engine.memory,
		       h->engine.coordinator - 1, h->engine.number);
	}
	for (unsigned i = 0; i < ATTEMPTS && w->results[i].number; i++)
		printf("  attempt %d.%d: went on %x, went back %x\n", w->results[i].coordinator - 1, w->results[i].number,
		       w->results[i].is_new, w->results[i].is_old);
	for (uint32_t i = 0; i < w->net_n; i++)
		printf("  message %u from %u to %u: %u %u %u %u %u %u\n", w->net[i].type, w->net[i].from, w->net[i].to,
		       w->net[i].v[0], w->net[i].v[1], w->net[i].v[2], w->net[i].v[3], w->net[i].v[4], w->net[i].v[5]);
}

/* --- the end is good --- */

/* No more faults: the first thing that can happen happens, hosts tick in turn when nothing else can. */
static void heal(struct world w)
{
	for (unsigned round = 0; round < 4000 && !island_bad; round++) {
		struct choice v[4 * NET_MAX];
		unsigned n = island_choices(&w, 0, v), i = 0, all = 1;

		while (i < n && v[i].what == TICK)
			i++;
		if (i < n) {
			island_happen(&w, v[i]);
			continue;
		}
		for (i = 0; i < w.n; i++)
			all &= w.h[i].engine.at == REST && w.h[i].engine.computes == NEW && w.h[i].flip.part.phase == GW_FLIP_NONE;
		if (all)
			return;
		for (i = 0; i < w.n; i++)
			island_happen(&w, (struct choice){TICK, (uint8_t)i, 0});
	}
	island_fails("when all are up and messages flow they do not end with the same version");
}

/* --- search --- */

static void begin_world(struct world *w, unsigned n)
{
	memset(w, 0, sizeof *w);
	w->n = (uint8_t)n;
	for (unsigned i = 0; i < n; i++) {
		w->h[i].engine = (struct engine){.at = FREE, .instance = 1, .computes = OLD, .memory = OLD};
		island_start_daemon(w, i);
		for (unsigned j = 0; j < i; j++) {
			w->down[j] = 0;
			island_host_event(w, j, i, GW_FE_HOST_UP);
		}
		island_attach(w, i);
	}
	while (w->net_n)
		island_deliver(w, 0, 0);
	for (unsigned i = 1; i < n; i++)
		island_happen(w, (struct choice){STAGE, (uint8_t)i, 0});
	while (w->net_n)
		island_deliver(w, 0, 0);
}

struct search {
	unsigned hosts, faults, depth;
	size_t limit;
	int linger;
	uint8_t several;
};

static int search(const struct search *s)
{
	static struct world w, next;
	static uint8_t packed[2 * sizeof(struct world)];
	static struct path path;
	struct level now = {0}, then = {0};
	struct seen seen = {0};
	size_t healed = 0;
	unsigned depth = 0;
	uint64_t h[2];

	island_states_linger = s->linger;
	island_several = s->several;
	begin_world(&w, s->hosts);
	keep(&now, &path, packed, (uint16_t)pack(&w, packed));
	for (; now.count && depth < s->depth && seen.n < s->limit && !island_bad; depth++) {
		for (size_t at = 0; at < now.n && !island_bad;) {
			struct choice v[4 * NET_MAX];
			uint16_t size;
			unsigned n;

			memcpy(&size, now.p + at, 2);
			unpack(now.p + at + 2, size, &w);
			at += size + 2u;
			memcpy(&path, now.p + at, 2);
			memcpy(&path, now.p + at, 2 + path.n * sizeof path.v[0]);
			at += 2 + path.n * sizeof path.v[0];
			n = island_choices(&w, w.faults < s->faults, v);
			for (unsigned i = 0; i < n && !island_bad; i++) {
				uint16_t before = path.n;
				size_t packed_n;

				memcpy(&next, &w, offsetof(struct world, net) + w.net_n * sizeof w.net[0]);
				go(&path, &w, v[i]);
				island_happen(&next, v[i]);
				packed_n = pack(&next, packed);
				if (island_bad)
					print_path(&path), print_world(&next);
				hash(packed, packed_n, h);
				if (!island_bad && see(&seen, h)) {
					keep(&then, &path, packed, (uint16_t)packed_n);
					if (h[1] % 32 == 0) {
						heal(next);
						healed++;
					}
					if (island_bad)
						print_path(&path), print_world(&next);
				}
				path.n = before;
			}
		}
		free(now.p);
		now = then;
		then = (struct level){0};
	}
	printf("island of %u hosts, %u faults at most: %zu states, %u steps deep%s, %zu of them followed to a good end\n", s->hosts,
	       s->faults, seen.n, depth, now.count ? "" : " (all there are)", healed);
	free(now.p);
	free(seen.v);
	return island_bad != NULL;
}

static unsigned number(const char *name, unsigned usual)
{
	const char *v = getenv(name);

	return v ? (unsigned)strtoul(v, NULL, 10) : usual;
}

int main(void)
{
	static const struct search usual[] = {
		{2, 0, 100, 100000, 1, 0}, {2, 2, 100, 100000, 0, 0}, {2, 2, 100, 60000, 0, 1}, {2, 3, 100, 60000, 1, 0},
		{3, 1, 100, 80000, 0, 0}};
	struct search one = {number("HOSTS", 2), number("FAULTS", 2), number("DEPTH", 1000), number("LIMIT", 100000000),
			     (int)number("LINGER", 0), (uint8_t)number("SEVERAL", 0)};

	setvbuf(stdout, NULL, _IOLBF, 0);
	if (getenv("HOSTS") || getenv("FAULTS") || getenv("DEPTH"))
		return search(&one);
	for (size_t i = 0; i < sizeof usual / sizeof *usual; i++)
		if (search(&usual[i]))
			return 1;
	return 0;
}
