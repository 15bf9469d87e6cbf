#include "daemon/net/verify.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "base/log.h"
#include "daemon/common/tally.h"
#include "io/os/clock.h"

struct job {
	struct gw_job job;
	struct gw_verify *v;
	const struct gw_root *root; /* in force when it was asked */
	enum gw_action_kind kind;
	gw_host host;
	uint64_t key;
	union {
		struct gw_head head;
		struct gw_manifest manifest;
		struct gw_member member;
	} u;
	struct gw_notice *notice; /* rare, and large */
	struct gw_diag why;
	size_t n;
	uint8_t bytes[];
};

int gw_verify_record(const struct gw_member *m, struct gw_bytes signed_bytes, struct gw_member_record **out)
{
	struct gw_member_record from = {
		.stamp_ns = m->stamp_ns,
		.expires_ns = m->expires_ns,
		.roles = m->roles,
		.name = m->name,
		.region = m->region,
		.island = m->island,
		.raw = signed_bytes,
	};

	memcpy(from.identity, m->identity, sizeof from.identity);
	memcpy(from.curve, m->curve, sizeof from.curve);
	for (uint32_t i = 0; i < m->address_count; i++)
		from.dial |= m->addresses[i].scope == GW_SCOPE_REGION ? GW_DIAL_REGION : GW_DIAL_ANY;
	from.dial |= gw_member_is_relay(m) ? GW_DIAL_RELAY : 0;
	return gw_member_record_new(&from, out);
}

static int work(struct gw_job *job, unsigned worker)
{
	struct job *j = (struct job *)(void *)job;
	uint64_t now = gw_clock_wall_ns();

	(void)worker;
	if (j->kind == GW_ACT_VERIFY_HEAD)
		return gw_root_open_head(j->root, now, j->bytes, j->n, &j->u.head, &j->why);
	if (j->kind == GW_ACT_VERIFY_MANIFEST)
		return gw_root_open_manifest(j->root, j->bytes, j->n, &j->u.manifest, &j->why);
	if (j->kind == GW_ACT_VERIFY_NOTICE)
		return gw_notice_open(j->root, now, j->bytes, j->n, j->notice, &j->why);
	return gw_member_open(j->root, now, j->bytes, j->n, &j->u.member, &j->why);
}

static const struct gw_log_event *what(enum gw_action_kind kind)
{
	return kind == GW_ACT_VERIFY_HEAD	? GW_LOGGED(head_invalid)
	       : kind == GW_ACT_VERIFY_MANIFEST ? GW_LOGGED(manifest_invalid)
	       : kind == GW_ACT_VERIFY_NOTICE	? GW_LOGGED(notice_invalid)
						: GW_LOGGED(record_invalid);
}

static int answer_member(struct job *j, struct gw_event *ev)
{
	int err = j->v->member ? j->v->member(j->v->ctx, &j->u.member, &j->why) : 0;

	if (!err)
		err = gw_verify_record(&j->u.member, ev->raw, &ev->record);
	if (err)
		return err;
	ev->kind = GW_EV_MEMBER_RECORD;
	j->v->sink.put(j->v->sink.ctx, ev);
	gw_member_record_unref(ev->record);
	return 0;
}

static int answer_notice(struct job *j, struct gw_event *ev)
{
	int err = j->v->notice ? j->v->notice(j->v->ctx, j->notice, ev->raw, &j->why) : 0;

	if (err)
		return err;
	ev->kind = GW_EV_NOTICE;
	j->v->sink.put(j->v->sink.ctx, ev);
	return 0;
}

static void refuse(struct gw_verify *v, gw_host host, uint64_t key, int err)
{
	struct gw_event ev = {.kind = GW_EV_REFUSED, .host = host, .key = key, .err = err};

	v->sink.put(v->sink.ctx, &ev);
}

static void count_refusal(enum gw_action_kind kind, int err)
{
	if (err == GW_EINTR || err == GW_EEXIST || err == GW_EAGAIN || err == GW_ENOMEM)
		return; /* nothing is known to be wrong with it */
	gw_tally_failure(kind == GW_ACT_VERIFY_HEAD	  ? GW_FAILED_HEAD
			 : kind == GW_ACT_VERIFY_MANIFEST ? GW_FAILED_MANIFEST
			 : kind == GW_ACT_VERIFY_NOTICE	  ? GW_FAILED_NOTICE
							  : GW_FAILED_MEMBER);
}

static void done(struct gw_job *job, int err)
{
	struct job *j = (struct job *)(void *)job;
	struct gw_event ev = {.host = j->host, .key = j->key, .raw = {j->bytes, j->n}};

	j->v->pending--;
	if (!err && j->kind == GW_ACT_VERIFY_MEMBER)
		err = answer_member(j, &ev);
	else if (!err && j->kind == GW_ACT_VERIFY_NOTICE)
		err = answer_notice(j, &ev);
	else if (!err && j->kind == GW_ACT_VERIFY_HEAD) {
		ev.kind = GW_EV_HEAD;
		ev.head = &j->u.head;
		gw_tally_head(ev.head, gw_clock_wall_ns());
		j->v->sink.put(j->v->sink.ctx, &ev);
	} else if (!err) {
		ev.kind = GW_EV_MANIFEST;
		ev.manifest = &j->u.manifest;
		j->v->sink.put(j->v->sink.ctx, &ev);
	}
	if (err) {
		/* EINTR: the process ends; EEXIST: two told it at a time. */
		if (err != GW_EINTR && err != GW_EEXIST)
			gw_log(what(j->kind), "error", j->why.text[0] ? j->why.text : gw_err_text(err), NULL);
		count_refusal(j->kind, err);
		refuse(j->v, j->host, j->key, err);
	}
	free(j->notice);
	free(j);
}

void gw_verify_act(struct gw_verify *v, const struct gw_action *act)
{
	struct job *j = NULL;
	int err = GW_EAGAIN;

	assert(act->kind == GW_ACT_VERIFY_HEAD || act->kind == GW_ACT_VERIFY_MANIFEST || act->kind == GW_ACT_VERIFY_MEMBER ||
	       act->kind == GW_ACT_VERIFY_NOTICE);
	if (v->pending < GW_VERIFY_MAX) {
		j = calloc(1, sizeof *j + act->data.n);
		err = j ? 0 : GW_ENOMEM;
	}
	if (j && act->kind == GW_ACT_VERIFY_NOTICE && !(j->notice = malloc(sizeof *j->notice)))
		err = GW_ENOMEM;
	if (!err) {
		j->job.work = work;
		j->job.done = done;
		j->v = v;
		j->root = v->root;
		j->kind = act->kind;
		j->host = act->host;
		j->key = act->key;
		j->n = act->data.n;
		if (j->n)
			memcpy(j->bytes, act->data.p, j->n);
		err = gw_workers_submit(v->workers, &j->job);
	}
	if (err) {
		if (j)
			free(j->notice);
		free(j);
		refuse(v, act->host, act->key, err);
		return;
	}
	v->pending++;
}
