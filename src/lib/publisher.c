#include "lib/publisher.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/num.h"
#include "base/utf8.h"
#include "io/os/clock.h"
#include "io/os/files/fs_os.h"
#include "io/os/files/home.h"

#define CHOOSE_MESH "give a host's name as the option daemon, or its directory in GODWIT_RUN" GW_HOME_OR_STOP

enum { TIMEOUT_MS = 600 * 1000, TEXTS_BYTES = 64 * 1024, LIST_BYTES = 1 << 30 };

static int keep_texts(struct godwit_publisher *p)
{
	const char **texts[] = {&p->info.daemon,   &p->info.secret,	&p->info.policy,
				&p->info.run_name, &p->info.checkpoint, &p->info.project,
				&p->info.keep,     &p->info.job};
	const char *run = getenv("GODWIT_RUN");
	char own[PATH_MAX];

	if (!p->info.daemon && run && run[0])
		p->info.daemon = run;
	else if (!p->info.daemon)
		p->info.daemon = gw_home_publisher(p->info.policy, CHOOSE_MESH, own, &p->ambiguous) ? "/run/godwit" : own;
	else if (!(p->info.secret && p->info.secret[0]) && !strchr(p->info.daemon, '/') && access(p->info.daemon, F_OK) &&
		 !gw_home_linked_run(p->info.daemon, own))
		p->info.daemon = own; /* It names a host of `godwit up`. */
	for (size_t i = 0; i < sizeof texts / sizeof *texts; i++) {
		*texts[i] = *texts[i] ? gw_arena_copy(&p->texts, *texts[i], strlen(*texts[i])) : "";
		if (!*texts[i])
			return GW_ENOMEM;
	}
	return 0;
}

int godwit_publisher_new(struct godwit_publisher **out, const struct godwit_publisher_info *info)
{
	struct godwit_publisher *p;

	if (!info || info->size < offsetof(struct godwit_publisher_info, timeout_ms))
		return GW_EINVAL;
	p = calloc(1, sizeof *p);
	if (!p)
		return GW_ENOMEM;
	memcpy(&p->info, info, gw_min_u64(info->size, sizeof *info));
	gw_arena_init(&p->texts, TEXTS_BYTES);
	gw_arena_init(&p->list, LIST_BYTES);
	if (keep_texts(p) || gw_put_work_new(p)) {
		godwit_publisher_free(p);
		return GW_ENOMEM;
	}
	p->info.ranks += !p->info.ranks;
	p->info.timeout_ms = p->info.timeout_ms ? (uint32_t)gw_min_u64(p->info.timeout_ms, INT32_MAX) : TIMEOUT_MS;
	p->local = !p->info.secret[0];
	p->newest = GODWIT_VERSION_UNKNOWN;
	p->pid = getpid();
	p->made_ns = gw_clock_mono_ns();
	gw_put_identity_init(&p->identity, &p->info);
	p->writer.p = p->batch;
	p->writer.send = gw_put_send_batch;
	p->writer.ctx = p;
	p->progress.enabled = p->info.progress && !p->info.rank && gw_bar_has_terminal();
	*out = p;
	return 0;
}

static void free_further(struct godwit_publisher **from)
{
	for (; *from; *from++ = NULL)
		godwit_publisher_free(*from);
}

void godwit_publisher_free(struct godwit_publisher *p)
{
	if (p)
		free_further(p->further);
	if (!p || gw_put_leave_to_watcher(p))
		return;
	gw_put_disconnect(p);
	gw_put_forget_base(p);
	gw_put_work_free(p);
	gw_arena_reset(&p->texts);
	free(p);
}

void gw_put_send_abort(struct godwit_publisher *p, const char *reason, int is_fault)
{
	struct gw_msg m = {.type = GW_MSG_pub_abort, .u.pub_abort.is_fault = is_fault != 0};
	char clean[401];

	m.u.pub_abort.text = (struct gw_text){clean, gw_utf8_clean(clean, sizeof clean, reason ? reason : "")};
	if (p->channel && !gw_channel_send(p->channel, &m, -1))
		(void)gw_channel_flush(p->channel);
}

static void cancel_version(struct godwit_publisher *p, const char *reason, int is_fault)
{
	(void)gw_put_unwatch(p);
	gw_put_send_abort(p, reason, is_fault);
	gw_put_disconnect(p);
}

void godwit_publisher_abort(struct godwit_publisher *p, const char *reason)
{
	if (p->version.stage != GW_STAGE_ENDED)
		cancel_version(p, reason, 0);
	else if (p->pid == getpid())
		p->version.is_ignored = 1;
	else /* The version is the parent's. */
		gw_put_disconnect(p);
	for (struct godwit_publisher **q = p->further; *q; q++)
		godwit_publisher_abort(*q, reason);
}

/* What every call ends with. */
static int outcome(struct godwit_publisher *p, int err)
{
	if (err) {
		(void)gw_diag_set(&p->why, err, "%s", gw_err_text(err));
		cancel_version(p, p->why.text, 1);
		for (struct godwit_publisher **q = p->further; *q; q++)
			godwit_publisher_abort(*q, p->why.text);
	}
	return err;
}

/* Makes the error of a further precision the publisher's own. After the end, the first may be published. */
static int adopt(struct godwit_publisher *p, const struct godwit_publisher *further, int result)
{
	if (result < 0 && p->version.stage != GW_STAGE_FILLING)
		return gw_diag_set(&p->why, GW_EDOUBT, "%s: %s; other precisions may have this version",
				   further->info.policy, further->why.text);
	return result < 0 ? gw_diag_set(&p->why, result, "%s: %s", further->info.policy, further->why.text) : result;
}

static int begin_version(struct godwit_publisher *p, uint64_t version, unsigned flags, uint64_t first_token);

static int begin_further(struct godwit_publisher *p)
{
	struct godwit_publisher_info info = p->info;
	struct godwit_publisher **q = p->further;
	char *save = NULL;
	int err = 0;

	p->must_begin_further = info.progress = 0;
	info.size = sizeof info;
	info.run_name = info.project = NULL;
	info.flags = 0;
	for (; !err && q < p->further + GW_PUT_FURTHER_MAX && (info.policy = strtok_r(save ? NULL : p->unbegun, ",", &save)); q++) {
		if (*q && strcmp((*q)->info.policy, info.policy))
			free_further(q);
		if (!*q && godwit_publisher_new(q, &info))
			return GW_ENOMEM;
		(*q)->info.checkpoint = (*q)->served.path;
		(*q)->made_ns = p->made_ns;
		(*q)->identity = p->identity;
		(*q)->welcomed = 1; /* It begins no run, and waits for a daemon that is restarting. */
		(*q)->turn = p->turn - 1;
		err = adopt(p, *q, begin_version(*q, p->result.version, p->flags, p->version.begin.token));
	}
	if (!err)
		free_further(q);
	return err;
}

/* Call this when the first precision has its answer. */
static int await_further(struct godwit_publisher *p, int timeout_ms)
{
	int result = p->must_begin_further && p->version.stage == GW_STAGE_FILLING ? begin_further(p) : 0;

	result = result ? result : 1;
	for (struct godwit_publisher **q = p->further; result == 1 && *q; q++) {
		const int has_ended = (*q)->version.stage == GW_STAGE_ENDED;
		const size_t n = strlen(p->note);

		result = adopt(p, *q, godwit_publisher_wait(*q, timeout_ms));
		if (result == 1 && has_ended && (*q)->note[0])
			(void)snprintf(p->note + n, sizeof p->note - n, "%s%.64s: %.500s", n ? "; " : "", (*q)->info.policy, (*q)->note);
	}
	return result < 0 ? outcome(p, result) : result;
}

static int is_waiting(const struct godwit_publisher *p)
{
	return p->version.stage == GW_STAGE_ENDED || (p->version.stage != GW_STAGE_FILLING && p->state > GW_PUT_OPEN);
}

static void note_absence(struct godwit_publisher *p)
{
	if (p->state == GW_PUT_AWAY)
		(void)snprintf(p->note, sizeof p->note, "the connection to the daemon at %.160s has ended; waiting until it is back",
			       p->info.daemon);
}

static int await_answer(struct godwit_publisher *p, int timeout_ms)
{
	uint64_t began = gw_clock_mono_ns();
	int err, waited;

	if (gw_put_is_busy(p, p->watcher.done_fd, timeout_ms)) {
		note_absence(p);
		return 0;
	}
	err = gw_put_unwatch(p);
	waited = is_waiting(p);
	if (!err)
		p->why.text[0] = 0;
	for (int left = timeout_ms; !err && is_waiting(p) && p->state != GW_PUT_ANSWERED;) {
		err = gw_put_step(p, left);
		if (timeout_ms >= 0 && (left = timeout_ms - (int)((gw_clock_mono_ns() - began) / 1000000)) <= 0)
			break;
	}
	if (p->state == GW_PUT_ANSWERED)
		gw_put_take_answer(p);
	note_absence(p);
	if (waited && !is_waiting(p))
		gw_bar_erase(&p->progress.bar);
	return err ? outcome(p, err) : is_waiting(p) ? 0 : await_further(p, timeout_ms);
}

int godwit_publisher_wait(struct godwit_publisher *p, int timeout_ms)
{
	const int result = p->version.is_ignored ? 1 : await_answer(p, timeout_ms);

	gw_put_watch(p);
	return result;
}

/* What every call begins with. */
static int reach(struct godwit_publisher *p, enum gw_put_state state)
{
	const int is_ignored = p->version.is_ignored;
	int err = await_answer(p, -1);

	if (is_ignored) {
		err = 0;
		p->why.text[0] = 0;
	}
	if (err < 0 || (p->version.stage == GW_STAGE_FILLING) == (state == GW_PUT_OPEN))
		return err < 0 ? err : 0;
	return gw_diag_set(&p->why, GW_ESTATE, "%s",
			   state == GW_PUT_OPEN ? "no version is open: none was begun, or it was aborted"
						: "the previous version is still open; end or abort it first");
}

int godwit_publisher_connect(struct godwit_publisher *p)
{
	int err = reach(p, GW_PUT_IDLE);

	if (!err)
		err = gw_put_choose_format(p);
	/* The daemon may have been restarted since; the answers to pings may stand before that news. */
	for (int i = 0; !err && p->channel && i < 4; i++) {
		if (gw_put_hear(p, 0))
			gw_put_disconnect(p);
		p->why.text[0] = 0;
	}
	if (!p->channel)
		gw_put_progress_begin(p, 0);
	return outcome(p, err || p->channel ? err : gw_put_connect(p));
}

/* `first_token` is 0 except in a further precision. */
static int begin_version(struct godwit_publisher *p, uint64_t version, unsigned flags, uint64_t first_token)
{
	struct gw_m_pub_begin m = {.version = version,
				   .partial = (flags & GODWIT_PARTIAL) != 0,
				   .rewind = (flags & GODWIT_REWIND) != 0,
				   .timeout_ms = p->info.timeout_ms,
				   .wants_preview = 1,
				   .owns_tiles = 1,
				   .puts_precisions = !(flags & GODWIT_DERIVE_PRECISIONS),
				   .is_further = first_token != 0,
				   .maps_scales = p->info.keep_scales != 0};
	int err = godwit_publisher_connect(p);

	m.token = first_token ? first_token : gw_fs_nonce(gw_fs_os()) | 1;
	m.is_background = (flags & GODWIT_BACKGROUND) != 0;
	/* Hooks use that flag, and divide replicas among the ranks. In other programs each rank may put the whole model. */
	p->was_background |= m.is_background;
	if (p->local)
		m.sharing = p->was_shared || (p->info.ranks > 1 && !p->was_background) ? GW_SHARING_WANTED : GW_SHARING_POSSIBLE;
	m.turn = ++p->turn; /* Also one that fails counts, as it does for the other ranks. */
	if (!err && (p->state != GW_PUT_AWAY || !p->welcomed))
		err = reach(p, GW_PUT_IDLE);
	if (!err && m.rewind && version == GODWIT_VERSION_NEXT)
		err = gw_diag_set(&p->why, GW_EINVAL, "rewinding needs the number of the version to go back to");
	if (!p->may_have_rewound)
		memcpy(m.run, p->result.run, sizeof p->result.run);
	p->flags = flags;
	gw_put_progress_begin(p, m.partial);
	if (!err) {
		p->version = (struct gw_put_version){.stage = GW_STAGE_ASKED, .begin = m};
		p->pid = getpid(); /* A child of fork may go on with its parent's publisher, and then has the threads. */
	}
	return outcome(p, err || p->state == GW_PUT_AWAY ? err : gw_put_begin(p));
}

int godwit_publisher_begin(struct godwit_publisher *p, uint64_t version, unsigned flags)
{
	return begin_version(p, version, flags, 0);
}

static int put_checked(struct godwit_publisher *p, const struct godwit_part *part)
{
	if (!part || part->size < offsetof(struct godwit_part, bytes) + sizeof part->bytes || !part->name ||
	    !part->dtype || (part->dims && !part->shape) || (part->bytes && !part->bits))
		return gw_diag_set(&p->why, GW_EINVAL, "a part must have its size, name, dtype, shape and bits set");
	return gw_put_renamed(p, part);
}

int godwit_publisher_put_many(struct godwit_publisher *p, const struct godwit_part *const *parts, size_t count)
{
	int err = p->version.stage == GW_STAGE_FILLING && p->watcher.is_running && p->pid == getpid()
			  ? gw_put_keep_alive(p)
			  : reach(p, GW_PUT_OPEN);

	if (!err) {
		p->why.text[0] = 0;
		gw_put_watch(p);
	}
	for (size_t i = 0; !err && i < count; i++)
		err = put_checked(p, parts ? parts[i] : NULL);
	if (!err)
		err = gw_put_release_bits(p);
	for (struct godwit_publisher **q = p->further; !err && *q; q++)
		err = adopt(p, *q, godwit_publisher_put_many(*q, parts, count));
	return outcome(p, err);
}

int godwit_publisher_put(struct godwit_publisher *p, const struct godwit_part *part)
{
	return godwit_publisher_put_many(p, &part, 1);
}

static int end_version(struct godwit_publisher *p)
{
	int err = reach(p, GW_PUT_OPEN);

	if (!err)
		err = gw_put_drop_held(p, &p->why);
	if (!err)
		err = gw_put_check_format(p);
	for (struct godwit_publisher **q = p->further; !err && *q; q++)
		err = adopt(p, *q, end_version(*q));
	p->version.stage = GW_STAGE_ENDED;
	if (p->version.losses || !p->local) /* The next daemon needs the memory, or it is this rank's own. */
		(void)gw_shm_unmap(&p->base);
	if (!err && !p->progress.partial)
		p->progress.previous_bytes = p->progress.put_bytes;
	p->may_have_rewound |= !err && p->flags & GODWIT_REWIND;
	gw_bar_erase(&p->progress.bar); /* the caller need not wait for the answer */
	if (!err)
		gw_put_watch(p);
	return outcome(p, err);
}

/* A refusal comes from the next call, as for the other ranks. Any other error means that the daemon lacks the share. */
static int await_receipt(struct godwit_publisher *p, int timeout_ms)
{
	int err = 0;

	if (p->flags & GODWIT_BACKGROUND)
		return 1;
	if (gw_put_is_busy(p, p->watcher.sent_fd, timeout_ms)) {
		note_absence(p);
		return 0;
	}
	while (!p->watcher.is_running && !err && !p->version.is_received)
		err = gw_put_step(p, -1);
	if (p->watcher.err && !p->version.is_refused && !p->version.is_received)
		err = gw_put_unwatch(p);
	for (struct godwit_publisher **q = p->further; err >= 0 && *q; q++)
		if (!(err = adopt(p, *q, await_receipt(*q, timeout_ms))))
			return 0;
	return err < 0 ? outcome(p, err) : 1;
}

int godwit_publisher_end(struct godwit_publisher *p)
{
	int result = end_version(p);

	if (!result)
		result = await_receipt(p, -1);
	return result < 0 ? result : 0;
}

int godwit_publisher_end_within(struct godwit_publisher *p, int timeout_ms)
{
	const int err = p->version.stage == GW_STAGE_ENDED ? 0 : end_version(p);

	return err ? err : await_receipt(p, timeout_ms);
}

const struct godwit_part *godwit_publisher_tensor(const struct godwit_publisher *p, uint32_t i)
{
	return i < p->listed ? &p->tensors[i].shown : NULL;
}

uint64_t godwit_publisher_newest(const struct godwit_publisher *p)
{
	return p->newest;
}

uint64_t godwit_publisher_instance(const struct godwit_publisher *p)
{
	return p->instance;
}

const struct godwit_published *godwit_publisher_result(const struct godwit_publisher *p)
{
	return &p->result;
}

const char *godwit_publisher_error(const struct godwit_publisher *p)
{
	return p->why.text;
}

const char *godwit_publisher_note(const struct godwit_publisher *p)
{
	return p->note;
}
