/*
 * The publisher's calls, whose manual is godwit.h. They check the order of the calls, and give the sender its commands.
 *
 * Each further precision has a publisher of its own, which gets the same calls as the first and has no further ones
 * itself. An error in any precision gives up the version in all of them.
 */
#include <assert.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/num.h"
#include "io/os/clock.h"
#include "lib/publisher.h"

enum { TIMEOUT_MS = 600 * 1000, TEXTS_BYTES = 64 * 1024, LIST_BYTES = 1 << 30 };

/* A call that waits returns one of these, or an error. */
enum { PENDING = 0, ANSWERED = 1 };

/* --- Forks --- */

/* Every call that changes the publisher begins with this. A child of fork has neither its parent's socket nor its
 * threads, so it leaves any version in progress to the parent, and connects again if it goes on. */
static void claim_for_this_process(struct godwit_publisher *p)
{
	const int has_outcome = p->sender.state == GW_SENDER_PUBLISHED || p->version.is_outcome_ignored;

	if (p->fork_generation == gw_put_fork_generation())
		return;
	p->fork_generation = gw_put_fork_generation();
	if (gw_sender_phase(p) == GW_PHASE_ENDED && !has_outcome)
		p->is_outcome_with_parent = 1;
	gw_put_identity_find_process(&p->identity);
	gw_watcher_forget_in_child(p);
	gw_put_steps_init(&p->steps);
	(void)gw_put_drop_held(p, NULL);
	gw_sender_disconnect_in_child(p);
}

static int refuse_parents_outcome(struct godwit_publisher *p)
{
	p->is_outcome_with_parent = 0;
	p->why.text[0] = 0;
	return gw_diag_set(
		&p->why, GW_EDOUBT,
		"version %llu was ended before this process was forked, so only the parent learns its outcome; "
		"wait for it before the fork",
		(unsigned long long)p->result.version);
}

/* --- Giving up --- */

static void disconnect(struct godwit_publisher *p)
{
	(void)gw_watcher_stop(p);
	gw_sender_disconnect(p);
	gw_bar_erase(&p->progress.bar);
	(void)gw_put_drop_held(p, NULL);
}

static void cancel_version(struct godwit_publisher *p, const char *reason, int is_fault)
{
	(void)gw_watcher_stop(p);
	gw_sender_abort(p, reason, is_fault);
	disconnect(p);
}

/* The daemon may already have published an ended version, so that one goes on. */
static void abort_precision(struct godwit_publisher *p, const char *reason)
{
	claim_for_this_process(p);
	p->is_outcome_with_parent = 0;
	if (gw_sender_phase(p) == GW_PHASE_ENDED)
		p->version.is_outcome_ignored = 1;
	else
		cancel_version(p, reason, 0);
}

static void abort_further(struct godwit_publisher *p, const char *reason)
{
	for (struct godwit_publisher **q = p->further; *q; q++)
		abort_precision(*q, reason);
}

void godwit_publisher_abort(struct godwit_publisher *p, const char *reason)
{
	abort_precision(p, reason);
	abort_further(p, reason);
}

/* Every call that can fail ends with this, which returns its result. */
static int give_up_on_error(struct godwit_publisher *p, int result)
{
	if (result >= 0)
		return result;
	(void)gw_diag_set(&p->why, result, "%s", gw_err_text(result));
	cancel_version(p, p->why.text, 1);
	abort_further(p, p->why.text);
	assert(gw_sender_phase(p) == GW_PHASE_NONE);
	return result;
}

/* Makes the result of a further precision's call the publisher's own. */
static int adopt_result(struct godwit_publisher *p, const struct godwit_publisher *further, int result)
{
	if (result >= 0)
		return result;
	if (gw_sender_phase(p) == GW_PHASE_OPEN)
		return gw_diag_set(&p->why, result, "%s: %s", further->info.policy, further->why.text);
	/* After its end, the first precision may be published. */
	return gw_diag_set(&p->why, GW_EDOUBT, "%s: %s; other precisions may have this version", further->info.policy,
			   further->why.text);
}

/* --- Making and freeing --- */

static int copy_texts(struct godwit_publisher *p)
{
	struct godwit_publisher_info *info = &p->info;
	const char **texts[] = {&info->secret,	&info->policy, &info->run_name, &info->checkpoint,
				&info->project, &info->keep,   &info->job};

	for (size_t i = 0; i < sizeof texts / sizeof *texts; i++) {
		const char *given = *texts[i];

		*texts[i] = given ? gw_arena_copy(&p->texts, given, strlen(given)) : "";
		if (!*texts[i])
			return GW_ENOMEM;
	}
	return 0;
}

static void set_defaults(struct godwit_publisher_info *info)
{
	if (!info->ranks)
		info->ranks = 1;
	if (!info->timeout_ms)
		info->timeout_ms = TIMEOUT_MS;
	info->timeout_ms = (uint32_t)gw_min_u64(info->timeout_ms, INT32_MAX);
}

static void destroy(struct godwit_publisher *p)
{
	assert(!p->further[0]);
	disconnect(p);
	gw_put_forget_base(p);
	gw_put_gpu_close(p);
	gw_put_work_free(p);
	gw_arena_reset(&p->texts);
	free(p);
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
	set_defaults(&p->info);
	gw_put_address_find(&p->address, &p->info);
	p->info.daemon = p->address.daemon;
	gw_arena_init(&p->texts, TEXTS_BYTES);
	gw_arena_init(&p->list, LIST_BYTES);
	if (copy_texts(p) || gw_put_work_new(p, gw_watcher_keep_alive)) {
		destroy(p);
		return GW_ENOMEM;
	}
	p->newest = GODWIT_VERSION_UNKNOWN;
	p->fork_generation = gw_put_fork_generation();
	p->made_ns = gw_clock_mono_ns();
	gw_put_identity_init(&p->identity, &p->info);
	gw_put_steps_init(&p->steps);
	gw_sender_init(p);
	if (p->info.progress && p->info.rank == 0)
		p->progress.enabled = gw_bar_has_terminal();
	*out = p;
	return 0;
}

static void free_precision(struct godwit_publisher *p)
{
	claim_for_this_process(p);
	if (!gw_watcher_hand_over(p, destroy))
		destroy(p);
}

/* Frees the further precisions from that one on. */
static void free_further(struct godwit_publisher **from)
{
	for (struct godwit_publisher **q = from; *q; q++) {
		free_precision(*q);
		*q = NULL;
	}
}

void godwit_publisher_free(struct godwit_publisher *p)
{
	if (!p)
		return;
	free_further(p->further);
	free_precision(p);
}

/* --- Beginning the further precisions --- */

static int begin_version(struct godwit_publisher *p, uint64_t version, unsigned flags, uint64_t first_token);

/* The first precision has begun the run, so the further ones neither name nor rewind it. */
static struct godwit_publisher *make_further(const struct godwit_publisher *p, const char *policy)
{
	struct godwit_publisher_info info = p->info;
	struct godwit_publisher *further = NULL;

	info.size = sizeof info;
	info.policy = policy;
	info.run_name = NULL;
	info.project = NULL;
	info.progress = 0;
	info.flags = 0;
	if (godwit_publisher_new(&further, &info) || !further)
		return NULL;
	further->info.checkpoint = further->served.path;
	further->made_ns = p->made_ns;
	/* It then begins no run, and waits for a daemon that is restarting. */
	further->sender.connection.was_welcomed = 1;
	return further;
}

static int must_begin_further(const struct godwit_publisher *p)
{
	if (gw_sender_phase(p) != GW_PHASE_OPEN)
		return 0;
	return !p->version.begin.is_further && !p->version.has_begun_further;
}

/* The daemon lists them anew for each version. Those that stay keep their publishers, and so their copies. */
static int begin_further(struct godwit_publisher *p)
{
	struct godwit_publisher **q = p->further;
	char *rest;
	const char *policy = strtok_r(p->version.further_policies, ",", &rest);

	p->version.has_begun_further = 1;
	for (; policy && q < p->further + GW_PUT_FURTHER_MAX; policy = strtok_r(NULL, ",", &rest), q++) {
		int err;

		if (*q && strcmp((*q)->info.policy, policy))
			free_further(q);
		if (!*q)
			*q = make_further(p, policy);
		if (!*q)
			return GW_ENOMEM;
		(*q)->identity = p->identity;
		(*q)->turn = p->turn - 1;
		err = adopt_result(p, *q, begin_version(*q, p->result.version, p->flags, p->version.begin.token));
		if (err)
			return err;
	}
	free_further(q);
	return 0;
}

/* --- Waiting --- */

static void note_absence(struct godwit_publisher *p)
{
	if (p->sender.connection.state == GW_CONNECTION_AWAY)
		(void)snprintf(p->note, sizeof p->note,
			       "the connection to the daemon at %.160s has ended; waiting until it is back, for at "
			       "most %llu s",
			       p->info.daemon,
			       (unsigned long long)gw_connection_patience_ms(&p->sender.connection) / 1000);
}

/* It makes at least one step, even with a timeout of 0. */
static int step_until_answer(struct godwit_publisher *p, uint64_t began_ns, int timeout_ms)
{
	int left_ms = timeout_ms;

	while (gw_sender_awaits_answer(p)) {
		const int err = gw_sender_step(p, left_ms);

		if (err)
			return gw_sender_report(p, err);
		if (timeout_ms < 0)
			continue;
		left_ms = timeout_ms - (int)((gw_clock_mono_ns() - began_ns) / 1000000);
		if (left_ms <= 0)
			break;
	}
	return 0;
}

/* Waits for this precision alone. Unless the result is PENDING, the watcher is stopped. */
static int await_own_answer(struct godwit_publisher *p, int timeout_ms)
{
	const uint64_t began_ns = gw_clock_mono_ns();
	int err, has_asked;

	if (!gw_watcher_await_outcome(p, timeout_ms)) {
		note_absence(p);
		return PENDING;
	}
	err = gw_watcher_stop(p);
	has_asked = gw_sender_awaits_answer(p) || p->sender.state == GW_SENDER_PUBLISHED;
	if (!err) {
		p->why.text[0] = 0;
		err = step_until_answer(p, began_ns, timeout_ms);
	}
	if (p->sender.state == GW_SENDER_PUBLISHED)
		gw_sender_take_result(p);
	note_absence(p);
	if (err)
		return err;
	if (gw_sender_awaits_answer(p))
		return PENDING;
	if (has_asked)
		gw_bar_erase(&p->progress.bar);
	return ANSWERED;
}

static void append_note(struct godwit_publisher *p, const struct godwit_publisher *further)
{
	const size_t n = strlen(p->note);

	if (further->note[0])
		(void)snprintf(p->note + n, sizeof p->note - n, "%s%.64s: %.500s", n ? "; " : "", further->info.policy,
			       further->note);
}

static int await_further(struct godwit_publisher *p, int timeout_ms)
{
	for (struct godwit_publisher **q = p->further; *q; q++) {
		const int awaits_outcome = gw_sender_phase(*q) == GW_PHASE_ENDED;
		const int result = adopt_result(p, *q, godwit_publisher_wait(*q, timeout_ms));

		if (result != ANSWERED)
			return result;
		if (awaits_outcome)
			append_note(p, *q);
	}
	return ANSWERED;
}

/* The further precisions are begun only now, because the first one's answer lists them. */
static int await_answers(struct godwit_publisher *p, int timeout_ms)
{
	const int result = await_own_answer(p, timeout_ms);
	int err = 0;

	if (result != ANSWERED)
		return give_up_on_error(p, result);
	if (must_begin_further(p))
		err = begin_further(p);
	return give_up_on_error(p, err ? err : await_further(p, timeout_ms));
}

int godwit_publisher_wait(struct godwit_publisher *p, int timeout_ms)
{
	int result = ANSWERED;

	claim_for_this_process(p);
	if (p->is_outcome_with_parent)
		return give_up_on_error(p, refuse_parents_outcome(p));
	pthread_mutex_lock(&p->steps.sender_lock);
	if (!p->version.is_outcome_ignored)
		result = await_answers(p, timeout_ms);
	gw_watcher_start(p);
	pthread_mutex_unlock(&p->steps.sender_lock);
	return result;
}

/* Waits for the answer to the previous call, and checks that the publisher is then in that phase. */
static int reach_phase(struct godwit_publisher *p, enum gw_sender_phase phase)
{
	const int is_outcome_ignored = p->version.is_outcome_ignored;
	const int result = await_answers(p, -1);

	assert(result != PENDING);
	assert(!gw_watcher_is_running(p));
	if (is_outcome_ignored)
		p->why.text[0] = 0;
	else if (result < 0)
		return result;
	if (gw_sender_phase(p) == phase)
		return 0;
	if (phase == GW_PHASE_OPEN)
		return gw_diag_set(&p->why, GW_ESTATE, "no version is open: none was begun, or it was aborted");
	return gw_diag_set(&p->why, GW_ESTATE, "the previous version is still open; end or abort it first");
}

/* --- Connecting and beginning --- */

/* A child of fork that goes on to another version does not ask what has become of its parent's. */
static void ignore_parents_outcome(struct godwit_publisher *p)
{
	claim_for_this_process(p);
	p->is_outcome_with_parent = 0;
	for (struct godwit_publisher **q = p->further; *q; q++)
		ignore_parents_outcome(*q);
}

int godwit_publisher_connect(struct godwit_publisher *p)
{
	int err;

	ignore_parents_outcome(p);
	err = reach_phase(p, GW_PHASE_NONE);
	if (!err)
		err = gw_put_choose_format(p);
	if (!err)
		err = gw_sender_report(p, gw_sender_connect(p));
	return give_up_on_error(p, err);
}

/* The caller's wait has a timeout and handles signals, so a daemon that is restarting is awaited there. */
static int may_begin_before_welcome(const struct gw_connection *c)
{
	return c->state == GW_CONNECTION_AWAY && c->was_welcomed;
}

/* `first_token` is 0 except in a further precision. */
static int begin_version(struct godwit_publisher *p, uint64_t version, unsigned flags, uint64_t first_token)
{
	const int lacks_number = (flags & GODWIT_REWIND) && version == GODWIT_VERSION_NEXT;
	int err = godwit_publisher_connect(p);

	gw_sender_count_turn(p, flags);
	if (!err && !may_begin_before_welcome(&p->sender.connection))
		err = reach_phase(p, GW_PHASE_NONE);
	if (!err && lacks_number)
		err = gw_diag_set(&p->why, GW_EINVAL, "rewinding needs the number of the version to go back to");
	if (!err && p->gpu.finder)
		gw_finder_begin(p->gpu.finder);
	gw_put_progress_begin(p, (flags & GODWIT_PARTIAL) != 0);
	if (!err)
		err = gw_sender_report(p, gw_sender_begin(p, version, first_token));
	return give_up_on_error(p, err);
}

int godwit_publisher_begin(struct godwit_publisher *p, uint64_t version, unsigned flags)
{
	return begin_version(p, version, flags, 0);
}

/* --- Putting --- */

static int is_complete(const struct godwit_part *part)
{
	if (!part || part->size < offsetof(struct godwit_part, bytes) + sizeof part->bytes)
		return 0;
	if (!part->name || !part->dtype)
		return 0;
	if (part->dims && !part->shape)
		return 0;
	return !part->bytes || part->bits;
}

/* A kernel that left the GPU's memory would end the trainer's use of CUDA. */
static int check_on_gpu(struct godwit_publisher *p, const char *what, uint64_t address, uint64_t bytes)
{
	if (!bytes || (gw_finder_has(p->gpu.finder, address) && gw_finder_has(p->gpu.finder, address + bytes - 1)))
		return 0;
	return gw_diag_set(&p->why, GW_EINVAL, "%s is not in the memory of GPU %d", what, p->gpu.ordinal);
}

static int put_part(struct godwit_publisher *p, const struct godwit_part *part)
{
	struct gw_put_matrix room;

	if (!is_complete(part))
		return gw_diag_set(&p->why, GW_EINVAL, "a part must have its size, name, dtype, shape and bits set");
	if (p->gpu.has_parts && check_on_gpu(p, part->name, (uintptr_t)part->bits, part->bytes))
		return GW_EINVAL;
	if (p->gpu.has_parts && !strcmp(part->dtype, GODWIT_QUANTISED))
		return gw_put_through_host(p, part, put_part);
	if (strcmp(part->dtype, GODWIT_QUANTISED) != 0)
		return gw_put_renamed(p, part);
	return gw_put_quantised_by_caller(p, gw_put_as_matrix(p, part, &room));
}

static int prepare_to_put(struct godwit_publisher *p)
{
	int err;

	claim_for_this_process(p);
	/* Reaching the phase would stop the watcher and start it again, for every put. */
	if (gw_sender_phase(p) == GW_PHASE_OPEN && gw_watcher_is_running(p))
		err = gw_watcher_keep_alive(p);
	else
		err = reach_phase(p, GW_PHASE_OPEN);
	if (err)
		return err;
	p->why.text[0] = 0;
	gw_watcher_start(p);
	return 0;
}

/* Each precision takes its part from the front of the cache, and gives it to gw_finder_prepare or gw_finder_prefetch.
 */
static int lend_cache(struct godwit_publisher *p, struct godwit_gpu *gpu, int is_shared, typeof(gw_finder_prepare) *use)
{
	int err = gw_put_gpu_open(p, gpu->ordinal);
	uint64_t bytes;

	if (err)
		return err;
	bytes = is_shared ? gw_min_u64(gpu->cache_bytes, gw_finder_wanted_cache(p->gpu.finder)) : gpu->cache_bytes;
	err = check_on_gpu(p, "the cache", gpu->cache, bytes);
	if (!err)
		err = gw_put_gpu_explain(p, use(p->gpu.finder, gpu->stream, gpu->cache, bytes));
	gpu->cache += bytes;
	gpu->cache_bytes -= bytes;
	return err;
}

/* `gpu` is NULL for parts in host memory. */
static int put_parts(struct godwit_publisher *p, struct godwit_gpu *gpu, const struct godwit_part *const *parts,
		     size_t count)
{
	int err = prepare_to_put(p);

	if (!err && gpu)
		err = lend_cache(p, gpu, p->further[0] || p->version.begin.is_further, gw_finder_prepare);
	p->gpu.has_parts = gpu != NULL;
	for (size_t i = 0; !err && i < count; i++)
		err = put_part(p, parts ? parts[i] : NULL);
	if (!err)
		err = gw_put_release_bits(p);
	p->gpu.has_parts = 0;
	for (struct godwit_publisher **q = p->further; !err && *q; q++)
		err = adopt_result(p, *q, put_parts(*q, gpu, parts, count));
	return give_up_on_error(p, err);
}

int godwit_publisher_put_many(struct godwit_publisher *p, const struct godwit_part *const *parts, size_t count)
{
	return put_parts(p, NULL, parts, count);
}

int godwit_publisher_open_gpu(struct godwit_publisher *p, int ordinal)
{
	claim_for_this_process(p);
	p->why.text[0] = 0;
	return gw_put_gpu_open(p, ordinal);
}

uint64_t godwit_publisher_wanted_cache(const struct godwit_publisher *p)
{
	uint64_t bytes = p->gpu.finder ? gw_finder_wanted_cache(p->gpu.finder) : 0;

	for (struct godwit_publisher *const *q = p->further; *q; q++)
		bytes += godwit_publisher_wanted_cache(*q);
	return bytes;
}

static int take_gpu(struct godwit_publisher *p, const struct godwit_gpu *gpu, struct godwit_gpu *own)
{
	claim_for_this_process(p);
	if (!gpu || gpu->size < sizeof *gpu || gpu->cache % 16 || (!gpu->cache && gpu->cache_bytes)) {
		p->why.text[0] = 0;
		return gw_diag_set(&p->why, GW_EINVAL,
				   "a godwit_gpu must have its size set, and a cache must begin at a multiple of 16");
	}
	*own = *gpu;
	own->cache_bytes -= own->cache_bytes % 16; /* A further precision may get what is left behind it. */
	return 0;
}

int godwit_publisher_put_from_gpu(struct godwit_publisher *p, const struct godwit_gpu *gpu,
				  const struct godwit_part *const *parts, size_t count)
{
	struct godwit_gpu own = {0};
	const int err = take_gpu(p, gpu, &own);

	return err ? give_up_on_error(p, err) : put_parts(p, &own, parts, count);
}

int godwit_publisher_prefetch(struct godwit_publisher *p, const struct godwit_gpu *gpu)
{
	struct godwit_gpu own = {0};
	int err = take_gpu(p, gpu, &own);

	if (err || !p->gpu.finder)
		return err;
	err = lend_cache(p, &own, p->further[0] != NULL, gw_finder_prefetch);
	for (struct godwit_publisher **q = p->further; !err && *q && (*q)->gpu.finder; q++)
		if ((err = lend_cache(*q, &own, 1, gw_finder_prefetch)))
			p->why = (*q)->why;
	return err;
}

int godwit_publisher_put(struct godwit_publisher *p, const struct godwit_part *part)
{
	return godwit_publisher_put_many(p, &part, 1);
}

int godwit_publisher_scaling(struct godwit_publisher *p, const struct godwit_part *part, struct godwit_scaling *out)
{
	struct gw_put_matrix room;
	int err = prepare_to_put(p);

	if (!err && (!is_complete(part) || !out || out->size < sizeof *out))
		err = gw_diag_set(&p->why, GW_EINVAL,
				  "a part must have its size, name, dtype and shape set, and a scaling its size");
	return give_up_on_error(p, err ? err : gw_put_scaling(p, gw_put_as_matrix(p, part, &room), out));
}

/* --- Ending --- */

/* The first precision ends last, so that it is not published if a further one fails here. */
static int end_version(struct godwit_publisher *p)
{
	int err;

	claim_for_this_process(p);
	err = reach_phase(p, GW_PHASE_OPEN);
	if (!err)
		err = gw_put_drop_held(p, &p->why);
	if (!err)
		err = gw_put_check_format(p);
	if (!err)
		err = gw_put_check_findings(p);
	for (struct godwit_publisher **q = p->further; !err && *q; q++)
		err = adopt_result(p, *q, end_version(*q));
	if (err)
		return give_up_on_error(p, err);
	gw_sender_end(p);
	if (!p->progress.partial)
		p->progress.previous_bytes = p->progress.put_bytes;
	gw_bar_erase(&p->progress.bar); /* The caller need not wait for the outcome. */
	gw_watcher_start(p);
	return 0;
}

/* A refusal comes from the next call, as it does for the other ranks. So does any error after the delivery. */
static int has_failed_to_deliver(const struct godwit_publisher *p)
{
	if (!gw_watcher_has_failed(p))
		return 0;
	return p->sender.state != GW_SENDER_REFUSED && !gw_sender_has_delivered(p);
}

static int await_own_delivery(struct godwit_publisher *p, int timeout_ms)
{
	int err = 0;

	if (!gw_watcher_await_delivery(p, timeout_ms)) {
		note_absence(p);
		return PENDING;
	}
	if (has_failed_to_deliver(p))
		return gw_watcher_stop(p);
	if (gw_watcher_is_running(p) || gw_sender_phase(p) != GW_PHASE_ENDED)
		return ANSWERED;
	while (!err && !gw_sender_has_delivered(p))
		err = gw_sender_step(p, -1);
	return err ? gw_sender_report(p, err) : ANSWERED;
}

static int await_delivery(struct godwit_publisher *p, int timeout_ms)
{
	int result;

	claim_for_this_process(p);
	if (p->flags & GODWIT_BACKGROUND)
		return ANSWERED;
	result = await_own_delivery(p, timeout_ms);
	for (struct godwit_publisher **q = p->further; result == ANSWERED && *q; q++)
		result = adopt_result(p, *q, await_delivery(*q, timeout_ms));
	return give_up_on_error(p, result);
}

int godwit_publisher_end(struct godwit_publisher *p)
{
	int result = end_version(p);

	if (!result)
		result = await_delivery(p, -1);
	return result < 0 ? result : 0;
}

int godwit_publisher_end_within(struct godwit_publisher *p, int timeout_ms)
{
	int err = 0;

	claim_for_this_process(p);
	if (p->is_outcome_with_parent)
		return give_up_on_error(p, refuse_parents_outcome(p));
	if (gw_sender_phase(p) != GW_PHASE_ENDED)
		err = end_version(p);
	return err ? err : await_delivery(p, timeout_ms);
}

/* --- Step records --- */

const char *godwit_publisher_step_record(struct godwit_publisher *p)
{
	/* The records are the parent's, and so is the connection. */
	if (p->fork_generation != gw_put_fork_generation())
		return NULL;
	if (!pthread_mutex_trylock(&p->steps.sender_lock)) {
		if (!gw_watcher_is_running(p) || gw_watcher_is_done(p))
			gw_sender_receive_steps(p);
		pthread_mutex_unlock(&p->steps.sender_lock);
	}
	return gw_put_steps_take(&p->steps);
}

/* --- Accessors --- */

const struct godwit_part *godwit_publisher_tensor(const struct godwit_publisher *p, uint32_t i)
{
	return i < p->listed ? &p->tensors[i].shown : NULL;
}

uint64_t godwit_publisher_newest(const struct godwit_publisher *p)
{
	return p->newest;
}

const char *godwit_publisher_daemon(const struct godwit_publisher *p)
{
	return p->address.ambiguity.text[0] ? "" : p->address.daemon;
}

uint64_t godwit_publisher_instance(const struct godwit_publisher *p)
{
	return p->sender.connection.daemon.instance;
}

const struct godwit_published *godwit_publisher_result(const struct godwit_publisher *p)
{
	return &p->result;
}

const char *godwit_publisher_error(const struct godwit_publisher *p)
{
	return p->why.text;
}

const char *godwit_publisher_awaited(struct godwit_publisher *p)
{
	for (struct godwit_publisher **further = p->further; *further && !gw_sender_awaits_answer(p); further++)
		p = *further;
	if (!gw_sender_awaits_answer(p) || p->sender.connection.state == GW_CONNECTION_AWAY)
		return "";
	p->awaited.wanted_until_ns = gw_clock_mono_ns() + UINT64_C(10000000000);
	if (!atomic_exchange(&p->awaited.is_busy, true)) {
		memcpy(p->awaited.shown, p->awaited.heard, sizeof p->awaited.shown);
		p->awaited.is_busy = false;
	}
	return p->awaited.shown;
}

const char *godwit_publisher_note(const struct godwit_publisher *p)
{
	return p->note;
}
