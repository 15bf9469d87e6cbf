#include "daemon/state/history.h"

#include <stdlib.h>
#include <string.h>

#include "base/log.h"
#include "base/publish.h"
#include "daemon/common/env.h"
#include "daemon/common/stopwatch.h"
#include "daemon/state/identity.h"
#include "daemon/common/tally.h"
#include "report/ledger.h"

/* The stages of a step that follow each other within this time share one write, which then delays none of them. */
#define SOON_NS 1000000000ull
#define RETRY_NS 5000000000ull

struct format {
	const char *name;
	size_t max_bytes;
	void (*write)(const struct gw_ledger *l, struct gw_wr *w);
	int (*read)(struct gw_ledger *l, const uint8_t *p, size_t n);
	/* Unless it is NULL, this gets the bytes once they would survive a power failure. */
	void (*note_stored)(struct gw_ledger *l, const uint8_t *p, size_t n);
};

struct file {
	struct gw_job job; /* writes: */
	struct gw_wr bytes;
	const struct gw_env *env;
	struct gw_ledger *ledger;
	const struct format *format;
	char *path;
	struct gw_timer timer;
	int dirty, busy; /* busy: the timer is set, or the job under way */
};

struct gw_history {
	struct file entries, steps, earlier_steps, runs;
};

/* --- the files --- */

static void plan(struct file *h, uint64_t after_ns)
{
	if (h->dirty && !h->busy && !h->env->stopping)
		h->busy = !gw_timer_set(h->env->loop, &h->timer, gw_loop_now_ns(h->env->loop) + after_ns);
}

static void snapshot(struct file *h)
{
	gw_wr_init(&h->bytes, h->format->max_bytes);
	h->format->write(h->ledger, &h->bytes);
	h->dirty = 0;
}

static int work(struct gw_job *job, unsigned worker)
{
	struct file *h = (struct file *)(void *)job;

	(void)worker;
	if (h->bytes.err)
		return h->bytes.err;
	if (h->format->note_stored)
		return gw_publish_bytes(h->env->fs, h->path, GW_PUBLISH_REPLACE, h->bytes.p, h->bytes.n, NULL);
	return gw_publish_bytes_lazily(h->env->fs, h->path, h->bytes.p, h->bytes.n, NULL);
}

static void done(struct gw_job *job, int err)
{
	struct file *h = (struct file *)(void *)job;

	if (!err && h->format->note_stored)
		h->format->note_stored(h->ledger, h->bytes.p, h->bytes.n);
	gw_wr_free(&h->bytes);
	if (err && err != GW_EINTR && err != GW_EAGAIN)
		GW_LOG(ledger_not_written, "error", gw_err_text(err), NULL);
	h->busy = 0;
	h->dirty |= err != 0;
	plan(h, err ? RETRY_NS : SOON_NS);
}

static void fire(void *file)
{
	struct file *h = file;
	int err;

	snapshot(h);
	h->job = (struct gw_job){.work = work, .done = done};
	if ((err = gw_workers_submit(h->env->workers, &h->job)))
		done(&h->job, err);
}

static void load(struct file *h)
{
	uint8_t *p;
	size_t n;
	int err = gw_identity_read_file(h->env->fs, h->path, h->format->max_bytes, &p, &n, NULL);

	if (!err) {
		err = h->format->read(h->ledger, p, n);
		free(p);
	}
	if (err && err != GW_ENOENT)
		GW_LOG(ledger_lost, "error", gw_err_text(err), NULL);
	(void)gw_publish_sweep_of(h->env->fs, h->path);
}

/* --- phases --- */

/* The phase lasted from the version's last step on this host until now. Nothing is known of steps before a restart. */
static void end_phase(struct gw_ledger_entry *e, enum gw_phase phase)
{
	struct gw_usage now = gw_usage_now();

	if (e->since.wall_ns)
		gw_phase_add(&e->is.phases[phase], &e->since, &now);
	e->since = now;
}

static void end_phases(struct gw_ledger_entry *e)
{
	if (e->news & 1 << GW_LEDGER_HEARD)
		e->since = gw_usage_now();
	if (e->news & 1 << GW_LEDGER_FETCHED)
		end_phase(e, GW_PHASE_FETCHING);
	if (e->news & 1 << GW_LEDGER_STAGED)
		end_phase(e, GW_PHASE_STAGING);
	if (e->news & 1 << GW_LEDGER_SERVING)
		end_phase(e, e->is.at_ns[GW_LEDGER_STAGED] ? GW_PHASE_COMMITTING : GW_PHASE_ATTACHING);
}

void gw_history_unpacked(const struct gw_env *env, const uint8_t run[16], uint64_t version)
{
	struct gw_ledger *l = gw_node_ledger(env->node);
	struct gw_ledger_entry *e = gw_ledger_find(l, run, version);

	if (!e || e->is.at_ns[GW_LEDGER_SERVING] || e->is.phases[GW_PHASE_UNPACKING].began_ns)
		return;
	end_phase(e, GW_PHASE_UNPACKING);
	l->changed = 1;
}

void gw_history_published(const struct gw_env *env, const uint8_t run[16], uint64_t version, const struct gw_stopwatch *s)
{
	struct gw_ledger *l = gw_node_ledger(env->node);
	struct gw_ledger_entry *e = gw_ledger_find(l, run, version);

	if (!e)
		return;
	e->is.handed_ns = s->costs[GW_PHASE_WAITING].began_ns;
	memcpy(e->is.phases, s->costs, GW_PHASE_FETCHING * sizeof *s->costs);
	if (!e->since.wall_ns) /* An engine on this host begins to stage the version now. */
		e->since = s->since;
	l->changed = 1;
}

/* --- the log; publisher and engines tell their own parts --- */

static uint64_t after_ms(const struct gw_ledger_facts *f, enum gw_ledger_step step)
{
	return f->at_ns[step] > f->published_ns ? (f->at_ns[step] - f->published_ns) / 1000000 : 0;
}

static void tell(struct gw_ledger_entry *e)
{
	const struct gw_ledger_facts *f = &e->is;

	if (e->news & 1 << GW_LEDGER_HEARD)
		GW_LOG(version_heard, GW_LOG_VERSION(e->policy, f->run, f->version), "after_ms",
		       GW_LOG_U64(after_ms(f, GW_LEDGER_HEARD)), "bytes", GW_LOG_U64(f->patch_bytes), NULL);
	if (e->news & GW_LEDGER_UNSTORED)
		GW_LOG(version_not_stored, GW_LOG_VERSION(e->policy, f->run, f->version), "error", e->error, NULL);
	if (e->news & 1 << GW_LEDGER_FETCHED)
		GW_LOG(version_fetched, GW_LOG_VERSION(e->policy, f->run, f->version), "after_ms",
		       GW_LOG_U64(after_ms(f, GW_LEDGER_FETCHED)), "border_bytes",
		       GW_LOG_U64(f->border_bytes + f->catch_up_bytes), NULL);
	if (e->news & 1 << GW_LEDGER_STAGED)
		GW_LOG(version_staged, GW_LOG_VERSION(e->policy, f->run, f->version), "after_ms",
		       GW_LOG_U64(after_ms(f, GW_LEDGER_STAGED)), NULL);
	if (e->news & 1 << GW_LEDGER_FETCHED && f->at_ns[GW_LEDGER_HEARD])
		gw_tally_span(GW_TIME_FETCH, f->at_ns[GW_LEDGER_HEARD], f->at_ns[GW_LEDGER_FETCHED]);
	e->news = 0;
}

static void note_change(struct file *h, int *has_changed)
{
	if (!*has_changed)
		return;
	*has_changed = 0;
	h->dirty = 1;
	plan(h, SOON_NS);
}

void gw_history_look(struct gw_history *h)
{
	struct gw_ledger *l = h ? h->entries.ledger : NULL;

	if (!l)
		return;
	for (size_t i = 0; l->changed && i < l->n; i++) {
		end_phases(&l->v[i]);
		tell(&l->v[i]);
	}
	note_change(&h->entries, &l->changed);
	note_change(&h->earlier_steps, &l->earlier_steps.has_changed);
	note_change(&h->steps, &l->steps.has_changed);
	note_change(&h->runs, &l->runs.has_changed);
}

/* --- life --- */

static void write_steps(const struct gw_ledger *l, struct gw_wr *w)
{
	gw_step_logs_write(&l->steps, w);
}

static int read_steps(struct gw_ledger *l, const uint8_t *p, size_t n)
{
	return gw_step_logs_read(&l->steps, p, n);
}

static void write_earlier_steps(const struct gw_ledger *l, struct gw_wr *w)
{
	gw_step_logs_write(&l->earlier_steps, w);
}

static int read_earlier_steps(struct gw_ledger *l, const uint8_t *p, size_t n)
{
	return gw_step_logs_read(&l->earlier_steps, p, n);
}

static void write_runs(const struct gw_ledger *l, struct gw_wr *w)
{
	gw_runs_write(&l->runs, w);
}

static void note_stored_runs(struct gw_ledger *l, const uint8_t *p, size_t n)
{
	struct gw_runs stored = {0};

	if (gw_runs_read(&stored, p, n))
		return;
	gw_runs_free(&l->stored_runs);
	l->stored_runs = stored;
}

static int read_runs(struct gw_ledger *l, const uint8_t *p, size_t n)
{
	note_stored_runs(l, p, n);
	return gw_runs_read(&l->runs, p, n);
}

static int open_file(struct file *h, const struct gw_env *env, const struct format *format)
{
	*h = (struct file){.env = env, .ledger = gw_node_ledger(env->node), .format = format, .timer = {.fire = fire, .ctx = h}};
	h->path = gw_path_join(env->cfg->host_state, format->name);
	if (!h->path)
		return GW_ENOMEM;
	load(h);
	return 0;
}

/* A damaged ledger empties the whole structure, so it is read first. */
int gw_history_new(struct gw_history **out, const struct gw_env *env)
{
	static const struct format entries = {"ledger", GW_LEDGER_FILE_MAX, gw_ledger_write, gw_ledger_read, NULL};
	static const struct format steps = {"steps", GW_STEPS_FILE_MAX, write_steps, read_steps, NULL};
	static const struct format earlier_steps = {"earlier-steps", GW_STEPS_FILE_MAX, write_earlier_steps, read_earlier_steps, NULL};
	static const struct format runs = {"runs", GW_RUNS_FILE_MAX, write_runs, read_runs, note_stored_runs};
	struct gw_history *h = calloc(1, sizeof *h);

	if (!h)
		return GW_ENOMEM;
	if (open_file(&h->entries, env, &entries) || open_file(&h->steps, env, &steps) ||
	    open_file(&h->earlier_steps, env, &earlier_steps) || open_file(&h->runs, env, &runs)) {
		free(h->entries.path);
		free(h->steps.path);
		free(h->earlier_steps.path);
		free(h);
		return GW_ENOMEM;
	}
	*out = h;
	return 0;
}

static void close_file(struct file *h, int has_changed)
{
	gw_timer_stop(h->env->loop, &h->timer);
	if (h->dirty || has_changed) {
		snapshot(h);
		done(&h->job, work(&h->job, 0));
	}
	free(h->path);
}

void gw_history_free(struct gw_history *h)
{
	if (!h)
		return;
	close_file(&h->entries, h->entries.ledger->changed);
	close_file(&h->earlier_steps, h->entries.ledger->earlier_steps.has_changed);
	close_file(&h->steps, h->entries.ledger->steps.has_changed);
	close_file(&h->runs, h->entries.ledger->runs.has_changed);
	free(h);
}
