/* Plays the processes of a trainer, and the protocol as the library speaks it (proto/PUBLISH.md). */
#include <string.h>

#include "base/num.h"
#include "publish_world.h"

enum { PING_MS = 1000, SUPERVISOR_ID = 1 };

static unsigned precision_of(const struct link *link)
{
	return (unsigned)(link - link->process->links);
}

static int is_remote(const struct world *w, const struct process *p)
{
	return w->program.has_remote_ranks && p->index % 2;
}

int process_is_alive(const struct process *p)
{
	return p->links->phase != PROCESS_GONE;
}

static void report(struct world *w, struct link *link, struct gw_publish_event event)
{
	event.rank = &link->rank;
	event.precision = precision_of(link);
	daemon_step(w, event);
}

static void ping(struct world *w, struct link *link, struct gw_m_pub_ping message)
{
	report(w, link, (struct gw_publish_event){.kind = GW_PUBLISH_PING, .ping = &message});
}

/* --- processes --- */

static void spawn(struct world *w, struct start *start, uint32_t index, unsigned step, uint64_t born_ms)
{
	struct process *p = &w->processes[w->process_count++];

	if (w->process_count > PROCESSES_MAX)
		world_fail(w, "there are too many processes");
	*p = (struct process){.start = start, .index = index, .step = step, .id = ++w->next_id, .born_ms = born_ms};
	for (unsigned i = 0; i < PRECISIONS_MAX; i++)
		p->links[i] = (struct link){.process = p, .phase = i ? PROCESS_TRAINING : PROCESS_STARTING};
	p->links->due_ms = born_ms + 40 + world_draw(w, w->program.style == STYLE_LASTING ? w->program.skew_ms : 100);
}

void ranks_start(struct world *w)
{
	const struct program *program = &w->program;
	struct start *start = &w->starts[w->start_count];

	*start = (struct start){.number = w->start_count++, .began_ms = w->now_ms};
	world_log(w, "start %u begins", start->number);
	for (uint32_t i = 0; i < program->ranks; i++) {
		const uint64_t delay_ms = program->style == STYLE_FORKING ? world_draw(w, program->skew_ms) : 0;

		start->launched_ms[i] = w->now_ms + (program->launch == LAUNCH_APART ? world_draw(w, 20) : 0);
		if (!i || program->style != STYLE_IN_TURN)
			spawn(w, start, i, 1, start->launched_ms[i] + delay_ms);
	}
}

static void disconnect(struct world *w, struct link *link)
{
	if (link->is_taking)
		report(w, link, (struct gw_publish_event){.kind = GW_PUBLISH_INTAKE_ENDED});
	if (link->is_connected)
		report(w, link, (struct gw_publish_event){.kind = GW_PUBLISH_LOST, .err = GW_ECLOSED});
	link->is_connected = link->is_taking = link->unread = link->has_outcome = 0;
}

static void end_process(struct world *w, struct process *p)
{
	for (struct link *link = p->links; link < p->links + PRECISIONS_MAX; link++) {
		const int was_connected = link->is_connected;

		disconnect(w, link);
		link->phase = PROCESS_GONE;
		if (was_connected && !is_remote(w, p))
			daemon_step(w, (struct gw_publish_event){.kind = GW_PUBLISH_PROCESS_ENDED,
								 .precision = precision_of(link),
								 .job = link->rank.job,
								 .index = p->index});
	}
}

static int may_say_last_word(const struct process *p)
{
	return p->turn == 1 && !p->index && p->links->is_connected && p->links->phase == PROCESS_ENDED;
}

void process_kill(struct world *w, struct process *p, int says_so)
{
	world_log(w, "rank %u of start %u %s", p->index, p->start->number, says_so ? "fails" : "is killed");
	if (says_so && may_say_last_word(p))
		ping(w, p->links, (struct gw_m_pub_ping){.value = GW_PING_FAILING});
	end_process(w, p);
}

static void exit_in_order(struct world *w, struct process *p)
{
	const struct program *program = &w->program;
	const int is_last_rank = p->index + 1 == program->ranks;

	world_log(w, "rank %u of start %u exits after step %u", p->index, p->start->number, p->step);
	if (program->says_farewell && may_say_last_word(p))
		ping(w, p->links, (struct gw_m_pub_ping){.value = GW_PING_FAREWELL});
	end_process(w, p);
	if (p->start->has_crashed || program->style == STYLE_LASTING)
		return;
	if (program->style == STYLE_IN_TURN && !is_last_rank)
		spawn(w, p->start, p->index + 1, p->step, w->now_ms + 1);
	else if (p->step < program->steps)
		spawn(w, p->start, program->style == STYLE_IN_TURN ? 0 : p->index, p->step + 1,
		      w->now_ms + 1 + world_draw(w, program->step_ms));
}

/* --- hello and begin --- */

static uint64_t age_ms(const struct world *w, uint64_t born_ms)
{
	return w->now_ms - born_ms + 1;
}

static void describe_launcher(const struct world *w, const struct process *p, struct gw_m_pub_hello *hello)
{
	const struct program *program = &w->program;
	const int has_own = program->launch == LAUNCH_TORCHRUN || program->launch == LAUNCH_APART;
	const uint64_t id = 1000000 * (p->start->number + 1ULL);

	hello->launcher = id + (has_own || program->style == STYLE_FORKING ? p->index + 1 : 0);
	hello->launcher_age_ms = age_ms(w, p->start->launched_ms[p->index]);
	if (program->launch == LAUNCH_SUPERVISOR && program->style == STYLE_LASTING) {
		hello->launcher = SUPERVISOR_ID;
		hello->launcher_age_ms = w->now_ms;
	}
	hello->process = p->id;
	hello->process_age_ms = age_ms(w, p->born_ms);
	hello->is_forked = program->style == STYLE_FORKING;
}

static void describe_name(const struct program *program, const struct process *p, struct gw_m_pub_hello *hello)
{
	if (program->launch == LAUNCH_NAMED) {
		hello->launch = 77 + p->start->number;
		hello->is_name_given = 1;
		return;
	}
	if (program->launch == LAUNCH_TORCHRUN) {
		if (program->has_further_workers)
			hello->loose_launch = 7;
		else
			hello->launch = 7 + (program->has_remote_ranks ? 0 : p->start->agent);
		hello->launch_age_ms = hello->launcher_age_ms;
	}
	if (program->has_constant_name) {
		hello->loose_launch = hello->launch;
		hello->launch = 5;
		hello->is_name_given = 1;
	}
}

static void connect_link(struct world *w, struct link *link, int is_reconnecting)
{
	const struct program *program = &w->program;
	struct process *p = link->process;
	struct gw_m_pub_hello hello = {
		.rank = p->index, .ranks = program->ranks, .is_reconnecting = is_reconnecting != 0};

	describe_launcher(w, p, &hello);
	describe_name(program, p, &hello);
	if (!p->made_ms) {
		world_log(w, "rank %u of start %u connects", p->index, p->start->number);
		p->made_ms = w->now_ms;
		p->job = p->index ? 0 : 2 * p->id + 1;
	}
	p->is_seen = 1;
	p->names[0] = hello.launch;
	p->names[1] = hello.loose_launch;
	memset(&link->rank, 0, sizeof link->rank);
	link->is_connected = 1;
	report(w, link,
	       (struct gw_publish_event){.kind = GW_PUBLISH_HELLO, .hello = &hello, .is_local = !is_remote(w, p)});
}

static void begin(struct world *w, struct link *link)
{
	const struct program *program = &w->program;
	const struct process *p = link->process;
	struct gw_m_pub_begin message = {.turn = p->turn,
					 .version = program->is_numbered ? p->step : GW_NO_VERSION,
					 .rewind = program->is_numbered != 0,
					 .timeout_ms = TIMEOUT_MS,
					 .owns_tiles = 1,
					 .job = p->job,
					 .token = p->token,
					 .resumes = link->was_begun != 0,
					 .age_ms = w->now_ms - p->made_ms,
					 .puts_precisions = 1,
					 .is_further = precision_of(link) != 0};

	if (p->has_run && !precision_of(link))
		memcpy(message.run, w->facts->run, sizeof message.run);
	link->phase = PROCESS_BEGINNING;
	link->ping_ms = w->now_ms + PING_MS;
	link->due_ms = 0;
	report(w, link, (struct gw_publish_event){.kind = GW_PUBLISH_BEGIN, .begin = &message});
}

/* It begins once it is welcomed. */
static void connect_and_begin(struct world *w, struct link *link, int is_reconnecting)
{
	if (link->is_connected) {
		begin(w, link);
		return;
	}
	link->phase = PROCESS_CONNECTING;
	link->due_ms = 0;
	connect_link(w, link, is_reconnecting);
}

static void begin_step(struct world *w, struct process *p)
{
	world_log(w, "rank %u of start %u begins step %u", p->index, p->start->number, p->step);
	p->turn++;
	p->token = (gw_rng_u64(&w->rng) | 1);
	p->began_ms = w->now_ms;
	p->is_in_step = 1;
	for (unsigned i = 0; i < PRECISIONS_MAX; i++)
		p->links[i].was_begun = 0;
	connect_and_begin(w, p->links, 0);
}

/* --- the end of a step --- */

static void end_step(struct world *w, struct process *p)
{
	p->is_in_step = 0;
	if (w->program.style != STYLE_LASTING || p->step == w->program.steps) {
		exit_in_order(w, p);
		return;
	}
	p->step++;
	p->links->due_ms = w->now_ms + 1 + world_draw(w, w->program.step_ms);
}

/* The library gives the version up in all precisions, and connects again at the next step. */
static void fail_step(struct world *w, struct process *p)
{
	p->start->errors++;
	for (struct link *link = p->links; link < p->links + w->precisions; link++) {
		if (link->is_connected && link->rank.phase != GW_RANK_REFUSED && link->phase != PROCESS_ENDED)
			report(w, link,
			       (struct gw_publish_event){
				       .kind = GW_PUBLISH_ABORT, .text = "another precision", .is_fault = 1});
		disconnect(w, link);
		link->phase = PROCESS_TRAINING;
		link->due_ms = 0;
	}
	end_step(w, p);
}

static int are_all_links(const struct world *w, const struct process *p, enum process_phase at_least)
{
	for (const struct link *link = p->links; link < p->links + w->precisions; link++)
		if (link->phase != PROCESS_TRAINING ? link->phase < at_least : !link->was_begun)
			return 0;
	return 1;
}

/* A process with one step need not wait for the outcome. */
static void end_share(struct world *w, struct link *link)
{
	struct process *p = link->process;

	link->phase = PROCESS_ENDED;
	link->due_ms = 0;
	if (!w->program.waits && w->program.style != STYLE_LASTING && are_all_links(w, p, PROCESS_ENDED))
		exit_in_order(w, p);
}

static void take_answer(struct world *w, struct link *link)
{
	struct process *p = link->process;

	if (!daemon_has_published(w, p->token))
		world_fail(w, "rank %u is told that its share is published, but it is not", p->index);
	link->has_outcome = 0;
	link->phase = PROCESS_TRAINING;
	link->was_begun = 1;
	if (are_all_links(w, p, PROCESS_GONE))
		end_step(w, p);
}

static void take_refusal(struct world *w, struct link *link)
{
	const struct process *p = link->process;

	if (!precision_of(link) && link->rank.err != GW_EDOUBT && daemon_has_published(w, p->token))
		world_fail(w, "rank %u is told that its version has failed, but it is published", p->index);
	fail_step(w, link->process);
}

/* --- losing the connection --- */

static void send_again(struct world *w, struct link *link)
{
	if (!link->process->is_in_step || link->phase == PROCESS_TRAINING)
		return;
	link->phase = PROCESS_STARTING;
	link->due_ms = w->now_ms + 1 + world_draw(w, 1000);
}

void link_reset(struct world *w, struct link *link)
{
	world_log(w, "rank %u of start %u loses its connection", link->process->index, link->process->start->number);
	disconnect(w, link);
	send_again(w, link);
}

void ranks_lose_daemon(struct world *w)
{
	for (struct process *p = w->processes; p < w->processes + w->process_count; p++) {
		p->is_seen = 0;
		for (struct link *link = p->links; link < p->links + PRECISIONS_MAX; link++) {
			link->has_lost_daemon |= link->is_connected;
			link->is_connected = link->is_taking = link->unread = link->has_outcome = 0;
		}
	}
}

/* The preview tells a rank whether the version was recorded. */
static void find_new_daemon(struct world *w, struct link *link)
{
	link->has_lost_daemon = 0;
	if (link->phase == PROCESS_CONNECTING && !link->process->is_in_step) {
		link->phase = PROCESS_STARTING;
		link->due_ms = w->now_ms + 1;
	} else if (link->phase == PROCESS_ENDED && !precision_of(link) &&
		   daemon_has_published(w, link->process->token)) {
		take_answer(w, link);
	} else if (link->phase != PROCESS_TRAINING) {
		link->was_begun = 0;
		send_again(w, link);
	}
}

/* --- messages, and what is due --- */

static void put(struct world *w, struct link *link)
{
	link->phase = PROCESS_PUTTING;
	link->due_ms = w->now_ms + 1 + world_draw(w, 100);
}

static void take_begun(struct world *w, struct link *link)
{
	struct process *p = link->process;

	p->job = link->begun.job;
	p->has_run = link->was_begun = 1;
	link->pass = GW_PASS_CLAIMS;
	put(w, link);
	if (!precision_of(link) && w->precisions > 1 && p->links[1].phase == PROCESS_TRAINING && !p->links[1].was_begun)
		connect_and_begin(w, &p->links[1], 0);
}

static void read_message(struct world *w, struct link *link)
{
	const enum gw_publish_action_kind kind = (enum gw_publish_action_kind)(link->unread - 1);

	link->unread = 0;
	if (kind == GW_DO_WELCOME && link->process->is_in_step) {
		begin(w, link);
	} else if (kind == GW_DO_WELCOME) {
		link->phase = PROCESS_TRAINING;
		link->due_ms =
			w->now_ms + 1 + world_draw(w, w->program.style == STYLE_LASTING ? w->program.step_ms : 50);
	} else if (kind == GW_DO_ADMIT) {
		take_begun(w, link);
	} else if (kind == GW_DO_PROCEED) {
		put(w, link);
	} else if (kind == GW_DO_CONFIRM) {
		end_share(w, link);
	} else if (kind == GW_DO_ANSWER) {
		take_answer(w, link);
	} else if (kind == GW_DO_REFUSE) {
		take_refusal(w, link);
	} else {
		link_reset(w, link);
	}
}

static int is_held(const struct world *w, const struct link *link)
{
	return link->rank.phase == GW_RANK_PUTTING && w->machine->lanes[precision_of(link)].version.work.kind;
}

static void send_pass(struct world *w, struct link *link)
{
	link->due_ms = w->now_ms + 1 + world_draw(w, 10);
	if (is_held(w, link))
		return;
	if (!link->is_taking) {
		link->is_taking = 1;
		report(w, link, (struct gw_publish_event){.kind = GW_PUBLISH_INTAKE_BEGAN});
		return;
	}
	link->phase = PROCESS_PAUSED;
	link->due_ms = 0;
	link->pass = link->rank.begin.owns_tiles ? link->pass + 1 : GW_PASSES;
	report(w, link,
	       (struct gw_publish_event){.kind = GW_PUBLISH_PASS_ENDED, .is_current = link->process->turn > 1});
	if (link->pass < GW_PASSES)
		ping(w, link, (struct gw_m_pub_ping){.is_urgent = 1});
	link->is_taking = 0;
	report(w, link, (struct gw_publish_event){.kind = GW_PUBLISH_INTAKE_ENDED, .has_batches = 1});
	if (link->pass == GW_PASSES)
		end_share(w, link);
}

static int pings(const struct link *link)
{
	return link->is_connected && link->phase >= PROCESS_BEGINNING && link->rank.phase != GW_RANK_REFUSED;
}

static void send_ping(struct world *w, struct link *link)
{
	const int reports_wait = w->program.waits && link->process->turn == 1;

	link->ping_ms = w->now_ms + PING_MS;
	if (!is_held(w, link))
		ping(w, link, (struct gw_m_pub_ping){.value = reports_wait ? GW_PING_WAITING : 0, .is_idle = 1});
}

static void run_link(struct world *w, struct link *link)
{
	struct process *p = link->process;

	if (link->has_lost_daemon)
		find_new_daemon(w, link);
	else if (link->unread)
		read_message(w, link);
	else if (pings(link) && link->ping_ms <= w->now_ms)
		send_ping(w, link);
	else if (!link->due_ms || link->due_ms > w->now_ms)
		return;
	else if (link->phase == PROCESS_STARTING)
		connect_and_begin(w, link, link->was_begun);
	else if (link->phase == PROCESS_TRAINING)
		begin_step(w, p);
	else
		send_pass(w, link);
}

static uint64_t next_of_link(const struct world *w, const struct link *link)
{
	uint64_t next_ms = link->due_ms ? link->due_ms : UINT64_MAX;

	if (link->unread || link->has_lost_daemon)
		return w->now_ms + 1;
	return pings(link) ? gw_min_u64(next_ms, link->ping_ms) : next_ms;
}

/* The daemon's intake goes on when a process freezes. */
static void stay_frozen(struct world *w, struct process *p)
{
	for (struct link *link = p->links; link < p->links + PRECISIONS_MAX; link++) {
		if (!link->is_taking)
			continue;
		link->is_taking = 0;
		report(w, link, (struct gw_publish_event){.kind = GW_PUBLISH_INTAKE_ENDED});
	}
	if (p->thaw_ms > w->now_ms)
		return;
	world_log(w, "rank %u of start %u thaws", p->index, p->start->number);
	p->is_frozen = 0;
	p->began_ms = w->now_ms;
}

uint64_t ranks_run(struct world *w)
{
	uint64_t next_ms = UINT64_MAX;

	for (struct process *p = w->processes; p < w->processes + w->process_count; p++) {
		if (process_is_alive(p) && p->is_frozen)
			stay_frozen(w, p);
		for (unsigned i = 0; i < PRECISIONS_MAX && process_is_alive(p) && !p->is_frozen; i++)
			run_link(w, &p->links[i]);
	}
	for (const struct process *p = w->processes; p < w->processes + w->process_count; p++) {
		if (!process_is_alive(p))
			continue;
		if (p->is_frozen) {
			next_ms = gw_min_u64(next_ms, p->thaw_ms);
			continue;
		}
		if (p->is_in_step && w->now_ms > p->began_ms + 5 * TIMEOUT_MS)
			world_fail(w, "rank %u of start %u never hears an outcome", p->index, p->start->number);
		for (unsigned i = 0; i < PRECISIONS_MAX; i++)
			next_ms = gw_min_u64(next_ms, next_of_link(w, &p->links[i]));
	}
	return next_ms;
}
