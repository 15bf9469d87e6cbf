#include "daemon/control/engine_requests.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/path.h"
#include "base/utf8.h"
#include "io/os/clock.h"
#include "report/record.h"

/* `godwit serve` repeats that it is starting an engine, except while it waits for the last one to end. */
#define START_BELIEVED_NS 60000000000ull

/* A patch file on its way into the engine. */
struct file_patch {
	struct gw_attach_patch patch;
	struct gw_fs *fs;
	struct gw_mapping map;
};

struct gw_engine_requests {
	struct gw_fs *fs;
	struct gw_engines *engines;
	struct gw_control *control;
	uint64_t applying, to; /* who waits for which version; 0: nobody */
	int stage_only;
	uint64_t scrubbing;
	uint32_t scrubs;     /* engines whose answer is still out, a bit each */
	int scrub_skipped;   /* an attached engine was busy, and is not being checked */
	int scrub_err;       /* of the first that failed */
	char scrub_text[512];
};

int gw_engine_requests_new(struct gw_engine_requests **out, struct gw_fs *fs)
{
	*out = calloc(1, sizeof(**out));
	if (!*out)
		return GW_ENOMEM;
	(*out)->fs = fs;
	return 0;
}

void gw_engine_requests_free(struct gw_engine_requests *r)
{
	free(r);
}

void gw_engine_requests_join(struct gw_engine_requests *r, struct gw_engines *e, struct gw_control *c)
{
	r->engines = e;
	r->control = c;
}

/* --- ctl_status --- */

static void send_status(struct gw_engine_requests *r, uint64_t who, uint32_t i, int more)
{
	struct gw_msg m = {.type = GW_MSG_ctl_engine};
	struct gw_m_ctl_engine *e = &m.u.ctl_engine;
	struct gw_engine_status s;
	char engine[65], error[512]; /* the fields' limits */
	const char *notice;

	gw_engines_status(r->engines, i, &s);
	(void)gw_utf8_clean(engine, sizeof engine, s.engine);
	(void)gw_utf8_clean(error, sizeof error,
			    !s.last_error[0] && gw_engines_busy_ns(r->engines, i) ? GW_ENGINE_BUSY_TEXT : s.last_error);
	e->state = gw_text_of(gw_engine_state_text(s.state));
	memcpy(e->run, s.run, sizeof e->run);
	e->served = s.served;
	e->staged = s.staged;
	e->engine = gw_text_of(engine);
	e->ranks = s.workers;
	e->ranks_wanted = s.workers_wanted;
	e->last_apply_ns = s.last_apply_ns;
	e->last_pause_ns = s.last_pause_ns;
	e->last_lost_ns = s.last_lost_ns;
	e->last_records = s.last_records;
	e->proven = s.bytes.verified_tensors;
	e->opaque = s.bytes.unverified_tensors;
	e->last_error = gw_text_of(error);
	e->more = more != 0;
	e->counts_bytes = 1;
	e->bytes_in_place = s.bytes.in_place;
	e->bytes_by_loader = s.bytes.by_loader;
	e->bytes_unverified = s.bytes.unverified;
	e->bytes_unused = s.bytes.unused;
	e->notice_code = (uint8_t)gw_engines_notice(r->engines, &notice);
	e->notice_kind = e->notice_code == GW_ENGINE_NOTICE_COST ? 0 : (uint8_t)gw_engine_notice_kind(e->notice_code);
	e->notice = gw_text_of(notice);
	e->address = gw_text_of(s.address);
	gw_control_send(r->control, who, &m);
}

/* The next place from i on with an engine, or the number of places. */
static uint32_t attached_from(const struct gw_engine_requests *r, uint32_t i)
{
	struct gw_engine_status s;

	for (; i < gw_engines_count(r->engines); i++) {
		gw_engines_status(r->engines, i, &s);
		if (s.ranks)
			break;
	}
	return i;
}

static void status(struct gw_engine_requests *r, uint64_t who, const struct gw_m_ctl_status *m)
{
	uint32_t n = gw_engines_count(r->engines), i = attached_from(r, 0), next;
	struct gw_supervision *s = gw_engines_supervision(r->engines);

	if (m->engine_failure.n)
		(void)snprintf(s->failure, sizeof s->failure, "%.*s", (int)m->engine_failure.n, m->engine_failure.p);
	if (m->patience_ns)
		s->patience_ns = m->patience_ns;
	if (m->gate && m->gate <= GW_ENGINES_MAX)
		s->starting_until_ns[m->gate - 1] = m->is_starting ? gw_clock_mono_ns() + START_BELIEVED_NS : 0;
	if (m->is_supervising)
		s->heard_ns = gw_clock_mono_ns();
	if (i == n) /* what the last one left behind */
		send_status(r, who, 0, 0);
	for (; i < n; i = next) {
		next = attached_from(r, i + 1);
		send_status(r, who, i, next < n);
	}
}

/* --- ctl_apply_file --- */

static int check_file(struct gw_attach_patch *p)
{
	struct file_patch *f = (struct file_patch *)p;

	return gw_fs_mapping_check(f->fs, &f->map);
}

static void release_file(struct gw_attach_patch *p)
{
	struct file_patch *f = (struct file_patch *)p;

	(void)gw_fs_unmap(f->fs, &f->map); /* whether it shrank was asked after the reading */
	free(f);
}

/* On the loop, for a tool that waits: tables of a patch are small beside its tiles. */
static int look_at(struct file_patch *f, struct gw_diag *why)
{
	struct gw_patch_info info;
	struct gw_patch *pt;
	int err = gw_patch_open(&pt, f->map.p, f->map.n, why);

	if (err)
		return err;
	gw_patch_info(pt, &info);
	gw_patch_close(pt);
	f->patch.anchor = info.anchor;
	return 0;
}

static int map_file(struct gw_fs *fs, const char *path, struct file_patch **out, struct gw_diag *why)
{
	struct file_patch *f = calloc(1, sizeof *f);
	int err;

	if (!f)
		return GW_ENOMEM;
	err = gw_fs_map_path(fs, path, 0, &f->map);
	if (err) {
		free(f);
		return gw_diag_set(why, err, "%s: %s", path, gw_err_text(err));
	}
	f->fs = fs;
	f->patch = (struct gw_attach_patch){.p = f->map.p, .n = f->map.n, .check = check_file, .release = release_file};
	*out = f;
	return 0;
}

static int apply_file(struct gw_engine_requests *r, uint64_t who, const struct gw_m_ctl_apply_file *m, struct gw_diag *why)
{
	struct gw_engine_status s;
	struct gw_engine_command stage = {.kind = GW_EC_STAGE, .run = s.run, .version = m->to, .commit = !m->stage_only};
	struct file_patch *f = NULL;
	char path[1025];
	int err;

	if (m->path.n == 0 || m->path.n >= sizeof path || m->path.p[0] != '/')
		return gw_diag_set(why, GW_EINVAL, "the path of the patch must be absolute");
	if (r->applying)
		return gw_diag_set(why, GW_EAGAIN, "another patch is being applied; try again");
	memcpy(path, m->path.p, m->path.n);
	path[m->path.n] = 0;
	err = map_file(r->fs, path, &f, why);
	if (err)
		return err;
	gw_engines_status(r->engines, 0, &s);
	memcpy(f->patch.from_run, s.run, sizeof f->patch.from_run);
	f->patch.from = m->from;
	err = look_at(f, why);
	stage.patch = &f->patch;
	stage.anchor = f->patch.anchor;
	r->applying = who; /* A failure may be reported before the command returns. */
	r->to = m->to;
	r->stage_only = m->stage_only;
	if (err)
		release_file(&f->patch);
	else
		err = gw_engines_command(r->engines, 0, &stage, why);
	if (err)
		r->applying = 0;
	return err ? gw_diag_wrap(why, err, "%s", path) : 0;
}

/* All that can be; an error where none can. */
static int scrub(struct gw_engine_requests *r, struct gw_diag *why)
{
	int err = GW_ENOTREADY;

	if (r->scrubbing)
		return gw_diag_set(why, GW_EAGAIN, "a scrub is already in progress");
	r->scrubs = 0;
	r->scrub_err = r->scrub_skipped = 0;
	for (uint32_t i = 0; i < gw_engines_count(r->engines); i++) {
		err = gw_engines_command(r->engines, i, &(struct gw_engine_command){.kind = GW_EC_SCRUB}, why);
		r->scrubs |= (uint32_t)!err << i;
		r->scrub_skipped |= err && attached_from(r, i) == i;
	}
	return r->scrubs ? 0 : err;
}

static void answer(struct gw_engine_requests *r, int err, const char *text)
{
	uint64_t who = r->applying;

	r->applying = 0;
	gw_control_reply(r->control, who, err, text);
}

int gw_engine_requests_handle(struct gw_engine_requests *r, uint64_t who, const struct gw_msg *m)
{
	struct gw_diag why = {""};
	int err;

	switch (m->type) {
	case GW_MSG_ctl_status:
		status(r, who, &m->u.ctl_status);
		return 0;
	case GW_MSG_ctl_apply_file:
		err = apply_file(r, who, &m->u.ctl_apply_file, &why);
		if (!err)
			return 0;
		break;
	case GW_MSG_ctl_scrub:
		err = scrub(r, &why);
		if (!err) {
			r->scrubbing = who;
			return 0;
		}
		break;
	default: return GW_EUNKNOWN;
	}
	gw_control_reply(r->control, who, err, why.text[0] ? why.text : gw_err_text(err));
	return 0;
}

/* --- outcomes --- */

void gw_engine_requests_report(struct gw_engine_requests *r, uint32_t engine, const struct gw_engine_report *report)
{
	const int is_awaited = r->applying && report->version == r->to;

	if (report->kind == GW_ER_SCRUBBED)
		gw_engine_requests_scrubbed(r, engine, report->err, report->text);
	else if (report->kind == GW_ER_VERIFIED && is_awaited)
		answer(r, 0, "served");
	else if (report->kind == GW_ER_STAGED && is_awaited && r->stage_only)
		answer(r, 0, "staged");
	else if (report->kind == GW_ER_FAILED && is_awaited)
		answer(r, report->err, report->text);
	else if (report->kind == GW_ER_CHANGED && r->applying && report->state == GW_ENGINE_DETACHED)
		answer(r, GW_ECLOSED, "the engine disconnected before it served the version");
}

/* A scrub that found no fault may still have seen only a part of what the engines compute with. */
static const char *scrub_verdict(const struct gw_engine_requests *r)
{
	struct gw_weight_bytes bytes = gw_engines_bytes(r->engines);

	if (!bytes.in_place && !bytes.by_loader)
		return "nothing could be checked";
	return bytes.by_loader || bytes.unverified || r->scrub_skipped ? "partly proven" : "proven";
}

void gw_engine_requests_scrubbed(struct gw_engine_requests *r, uint32_t engine, int err, const char *text)
{
	uint64_t who = r->scrubbing;

	if (!who || !(r->scrubs >> engine & 1))
		return; /* nobody asked */
	if (err && !r->scrub_err) {
		r->scrub_err = err;
		(void)snprintf(r->scrub_text, sizeof r->scrub_text, "%s", text);
	}
	r->scrubs &= ~(1u << engine);
	if (r->scrubs)
		return;
	r->scrubbing = 0;
	gw_control_reply(r->control, who, r->scrub_err, r->scrub_err ? r->scrub_text : scrub_verdict(r));
}
