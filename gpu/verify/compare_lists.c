/* Checks and writes a random list on both backends, and compares what they report and all of their memory. */
#include <stdlib.h>
#include <string.h>

#include "gpu/verify/comparison.h"

enum { SEGMENTS = GW_RANDOM_SEGMENTS };
/* All but the last are the flags of a write. */
enum step { WRITE_OLD, WRITE_NEW = GW_WRITE_NEW, SWAP_OLD = GW_WRITE_SWAPS, SWAP_NEW = SWAP_OLD | WRITE_NEW, CHECK };

struct sample {
	struct gw_comparison *c;
	struct gw_dev_mem host[SEGMENTS], copy[SEGMENTS];
	struct gw_list_record *records;
	size_t n;
	struct gw_list_heap list;
	uint8_t *fetched; /* has room for the largest segment */
};

static int same_memory(const struct sample *s)
{
	struct gw_comparison *c = s->c;

	for (int i = 0; !c->err && i < SEGMENTS; i++)
		if (gw_compare_done(c, c->scratch->get(c->scratch->ctx, s->fetched, s->copy[i].addr, s->copy[i].bytes)))
			(void)gw_compare_same(c, !memcmp(s->fetched, gw_host_bytes(s->host[i]), s->host[i].bytes));
	return !c->err;
}

static int run(const struct sample *s, struct gw_device d, const struct gw_dev_mem *mem, enum step step,
	       struct gw_list_found *found)
{
	const struct gw_list_header *h = (const struct gw_list_header *)s->list.p;

	return step == CHECK ? d.ops->check(d.dev, h, mem, SEGMENTS, found)
			     : d.ops->write(d.dev, h, mem, SEGMENTS, (int)step, found);
}

static void on_both(const struct sample *s, enum step step, const char *doing)
{
	struct gw_comparison *c = s->c;
	struct gw_list_found a = {0}, b = {0};

	c->doing = doing;
	if (c->err || !gw_compare_done(c, run(s, c->cpu, s->host, step, &a)) ||
	    !gw_compare_done(c, run(s, c->dev, s->copy, step, &b)))
		return;
	(void)gw_compare_same(c, a.old_n == b.old_n && a.new_n == b.new_n && a.neither_n == b.neither_n &&
					 a.bad_segment == b.bad_segment && a.bad_at == b.bad_at);
	if (step != CHECK && gw_compare_same(c, (step & WRITE_NEW ? a.new_n : a.old_n) + a.neither_n == s->n))
		(void)same_memory(s);
}

/* One segment is said to end a byte too early for the list. */
static void refuse_a_place_outside(const struct sample *s)
{
	const struct gw_list_record *last = &s->records[0];
	struct gw_dev_mem less[SEGMENTS];
	struct gw_list_found found;

	for (const struct gw_list_record *r = s->records; r < s->records + s->n; r++)
		if (r->segment == last->segment && gw_list_record_end(r) > gw_list_record_end(last))
			last = r;
	memcpy(less, s->copy, sizeof less);
	less[last->segment].bytes = gw_list_record_end(last) - 1;
	s->c->doing = "refusing a change outside its segment";
	if (!s->c->err && gw_compare_same(s->c, run(s, s->c->dev, less, WRITE_NEW, &found) == GW_EINVAL))
		(void)same_memory(s);
}

static void put_all(struct sample *s)
{
	for (int i = 0; i < SEGMENTS; i++)
		(void)gw_compare_put(s->c, s->host[i], &s->copy[i]);
}

static void drop_all(struct sample *s)
{
	for (int i = 0; i < SEGMENTS; i++)
		gw_compare_drop(s->c, &s->copy[i]);
}

static void compare(struct sample *s)
{
	if (!s->c->plan.is_brief) {
		put_all(s);
		on_both(s, CHECK, "checking the old values");
		on_both(s, WRITE_NEW, "writing changes");
		on_both(s, CHECK, "checking the new values");
		on_both(s, WRITE_NEW, "writing changes again");
		on_both(s, WRITE_OLD, "undoing changes");
		on_both(s, SWAP_NEW, "swapping changes");
		on_both(s, SWAP_NEW, "swapping changes again");
		on_both(s, SWAP_OLD, "swapping changes back");
		refuse_a_place_outside(s);
		drop_all(s);
	}
	for (size_t i = 3; i < s->n; i += 97) {
		const struct gw_list_record *r = &s->records[i];

		gw_host_bytes(s->host[r->segment])[gw_list_byte(r->width, r->at)] ^= 0x11;
	}
	put_all(s);
	on_both(s, CHECK, "checking values");
	on_both(s, SWAP_NEW, "writing changes");
	on_both(s, SWAP_OLD, "taking changes back");
	on_both(s, WRITE_NEW, "overwriting stray values");
	if (!s->c->plan.is_brief)
		on_both(s, WRITE_OLD, "undoing changes");
	drop_all(s);
}

void gw_compare_lists(struct gw_comparison *c)
{
	static const uint64_t sizes[2][SEGMENTS] = {{1500000, 123457, 4096}, {150000, 12347, 4096}};
	const uint64_t *bytes = sizes[c->plan.is_brief != 0];
	struct sample s = {.c = c, .n = c->plan.records};
	int err;

	s.records = calloc(s.n, sizeof *s.records);
	s.fetched = malloc(bytes[0]);
	err = s.records && s.fetched ? 0 : GW_ENOMEM;
	for (int i = 0; !err && i < SEGMENTS; i++) {
		s.host[i] = (struct gw_dev_mem){(uintptr_t)malloc(bytes[i]), bytes[i]};
		if (s.host[i].addr)
			gw_random_bytes(&c->r, gw_host_bytes(s.host[i]), bytes[i]);
		else
			err = GW_ENOMEM;
	}
	if (!err)
		err = gw_list_random(&c->r, s.host, gw_list_on_heap(&s.list), s.records, &s.n);
	if (!err)
		compare(&s);
	(void)gw_compare_done(c, err);
	for (int i = 0; i < SEGMENTS; i++)
		free(gw_host_bytes(s.host[i]));
	free(s.list.p);
	free(s.fetched);
	free(s.records);
}
