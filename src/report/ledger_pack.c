/*
 * A ledger's bytes. proto/HEALTH.md has the format of an entry. The file is sealed (report/sealed.h) with
 * "GWLEDG1\n". Each entry follows its policy's name, which is a text.
 */
#include "base/num.h"
#include "report/ledger.h"
#include "report/sealed.h"

enum { HERE = 1, ANCHOR = 2, HAS_RUN = 4 };
enum { ENTRY_MAX = 512, PHASES_MAX = 51 * GW_PHASES }; /* bytes without the phases, and of all phases */
enum { LOST_PHASE = 127 }; /* The time lost is stored as a phase, since older readers skip those that they do not know. */
static const char magic[] = "GWLEDG1\n";
static const uint8_t no_run[GW_RUN_BYTES];

static uint64_t code_of(uint64_t at_ns, uint64_t published_ns)
{
	int64_t us = (int64_t)(at_ns - published_ns) / 1000;

	return !at_ns ? 0 : us < 0 ? (uint64_t)-us * 2 : (uint64_t)us * 2 + 1;
}

static uint64_t instant_of(uint64_t code, uint64_t published_ns)
{
	return !code ? 0 : code & 1 ? published_ns + code / 2 * 1000 : published_ns - code / 2 * 1000;
}

static void pack_fields(const struct gw_ledger_entry *e, const uint8_t run[GW_RUN_BYTES], struct gw_wr *w)
{
	const struct gw_ledger_facts *f = &e->is;
	const uint64_t rest[] = {gw_div_up(f->pause_ns, 1000),
				 f->patch_bytes,
				 f->border_bytes,
				 f->catch_up_bytes,
				 f->checks_passed,
				 f->checks_failed,
				 f->scrubs};
	int has_run = memcmp(f->run, run, GW_RUN_BYTES) != 0;

	gw_wr_u8(w, (uint8_t)(f->published_here * HERE | f->anchor * ANCHOR | has_run * HAS_RUN));
	if (has_run)
		gw_wr_bytes(w, f->run, GW_RUN_BYTES);
	gw_wr_varint(w, f->version);
	gw_wr_varint(w, f->published_ns);
	for (int i = 0; i < GW_LEDGER_STEPS; i++)
		gw_wr_varint(w, code_of(f->at_ns[i], f->published_ns));
	for (size_t i = 0; i < sizeof rest / sizeof *rest; i++)
		gw_wr_varint(w, rest[i]);
	gw_text_pack(w, gw_text_of(e->error));
}

static void pack_phase(unsigned phase, const struct gw_phase_cost *c, uint64_t published_ns, struct gw_wr *w)
{
	gw_wr_varint(w, phase);
	gw_wr_varint(w, code_of(c->began_ns, published_ns));
	gw_wr_varint(w, c->used.wall_ns / 1000);
	gw_wr_varint(w, c->used.cpu_ns / 1000);
	gw_wr_varint(w, c->used.serial_ns / 1000);
	gw_wr_varint(w, c->used.written_bytes);
}

static void pack(const struct gw_ledger_entry *e, const uint8_t run[GW_RUN_BYTES], int with_phases, struct gw_wr *w)
{
	const int has_lost = e->is.lost_ns > e->is.pause_ns;
	struct gw_wr one;

	gw_wr_init(&one, ENTRY_MAX + PHASES_MAX);
	pack_fields(e, run, &one);
	if (e->is.handed_ns || with_phases || has_lost)
		gw_wr_varint(&one, code_of(e->is.handed_ns, e->is.published_ns));
	for (unsigned phase = 0; with_phases && phase < GW_PHASES; phase++)
		if (e->is.phases[phase].began_ns)
			pack_phase(phase, &e->is.phases[phase], e->is.published_ns, &one);
	if (has_lost)
		pack_phase(LOST_PHASE, &(struct gw_phase_cost){.used.wall_ns = e->is.lost_ns}, 0, &one);
	if (one.err)
		w->err = one.err;
	gw_text_pack(w, (struct gw_text){(const char *)one.p, one.n});
	gw_wr_free(&one);
}

void gw_ledger_pack(const struct gw_ledger *l, const struct gw_m_status_gather *q, const uint8_t run[GW_RUN_BYTES],
		    struct gw_wr *w)
{
	const uint64_t query = gw_history_query(q->has_version, q->version);
	const struct gw_step_log *steps = query ? gw_step_logs_find(&l->steps, q->policy, query) : NULL;
	size_t mark = w->n, left = q->last;

	if (query == GW_RUNS_QUERY) {
		gw_runs_pack(&l->stored_runs, q->policy, w);
		return;
	}
	if (!steps && query > GW_STEPS_QUERY)
		steps = gw_step_logs_find(&l->earlier_steps, q->policy, query);
	if (steps) {
		gw_step_log_pack(steps, w);
		return;
	}
	gw_wr_u8(w, 0);
	for (size_t i = l->n; i-- > 0 && left && !w->err;) {
		const struct gw_ledger_entry *e = &l->v[i];

		if (gw_text_order(gw_text_of(e->policy), q->policy) || (q->has_version && e->is.version != q->version))
			continue;
		if (w->max - w->n < (q->has_version ? ENTRY_MAX + PHASES_MAX : ENTRY_MAX)) {
			w->p[mark] = 1;
			return;
		}
		pack(e, run, q->has_version, w);
		left--;
	}
}

/* An older daemon's entry ends before this part. A later daemon's may have other phases. */
static void unpack_phases(struct gw_rd r, struct gw_ledger_facts *f)
{
	f->handed_ns = instant_of(gw_rd_varint(&r), f->published_ns);
	while (!r.err && gw_rd_left(&r)) {
		uint64_t phase = gw_rd_varint(&r);
		struct gw_phase_cost c;

		c.began_ns = instant_of(gw_rd_varint(&r), f->published_ns);
		c.used.wall_ns = gw_rd_varint(&r) * 1000;
		c.used.cpu_ns = gw_rd_varint(&r) * 1000;
		c.used.serial_ns = gw_rd_varint(&r) * 1000;
		c.used.written_bytes = gw_rd_varint(&r);
		if (!r.err && phase < GW_PHASES)
			f->phases[phase] = c;
		else if (!r.err && phase == LOST_PHASE)
			f->lost_ns = c.used.wall_ns;
	}
}

int gw_ledger_unpack(struct gw_rd *from, const uint8_t run[GW_RUN_BYTES], struct gw_ledger_facts *f,
		     struct gw_text *error)
{
	struct gw_rd r;
	uint64_t flags;

	gw_rd_sub(from, (size_t)gw_rd_varint(from), &r);
	flags = gw_rd_varint(&r);
	*f = (struct gw_ledger_facts){.published_here = !!(flags & HERE), .anchor = !!(flags & ANCHOR)};
	memcpy(f->run, run, GW_RUN_BYTES);
	if (flags & HAS_RUN)
		gw_rd_copy(&r, f->run, GW_RUN_BYTES);
	f->version = gw_rd_varint(&r);
	f->published_ns = gw_rd_varint(&r);
	for (int i = 0; i < GW_LEDGER_STEPS; i++)
		f->at_ns[i] = instant_of(gw_rd_varint(&r), f->published_ns);
	f->pause_ns = gw_rd_varint(&r) * 1000;
	f->patch_bytes = gw_rd_varint(&r);
	f->border_bytes = gw_rd_varint(&r);
	f->catch_up_bytes = gw_rd_varint(&r);
	f->checks_passed = (uint32_t)gw_rd_varint(&r);
	f->checks_failed = (uint32_t)gw_rd_varint(&r);
	f->scrubs = (uint32_t)gw_rd_varint(&r);
	*error = gw_text_unpack(&r);
	unpack_phases(r, f);
	return !r.err && error->n <= GW_LEDGER_ERROR_MAX;
}

/* --- the file --- */

void gw_ledger_write(const struct gw_ledger *l, struct gw_wr *w)
{
	gw_wr_bytes(w, magic, strlen(magic));
	for (size_t i = 0; i < l->n; i++) {
		gw_text_pack(w, gw_text_of(l->v[i].policy));
		pack(&l->v[i], no_run, 1, w);
	}
	gw_sealed_end(w);
}

static int read_entry(struct gw_ledger *l, struct gw_rd *r)
{
	struct gw_text policy = gw_text_unpack(r), error;
	struct gw_ledger_entry e = {0};

	if (policy.n > GW_POLICY_NAME_MAX || !gw_ledger_unpack(r, no_run, &e.is, &error) ||
	    gw_ledger_find(l, e.is.run, e.is.version))
		return GW_EMALFORMED;
	memcpy(e.policy, policy.p, policy.n);
	memcpy(e.error, error.p, error.n);
	(void)gw_ledger_add(l, &e); /* a later release may keep more */
	return 0;
}

int gw_ledger_read(struct gw_ledger *l, const uint8_t *p, size_t n)
{
	struct gw_rd r;
	int err = gw_sealed_open(&r, magic, p, n);

	while (!err && gw_rd_left(&r))
		err = read_entry(l, &r);
	if (err)
		gw_ledger_free(l);
	return err;
}
