/* Takes the ranks' batches into their assemblies, on a thread of its own. The machine hears only when that begins and
 * ends. */
#include <assert.h>
#include <string.h>

#include "daemon/ranks/server.h"
#include "io/os/sockets/seqpacket.h"

/* --- on the intake's thread --- */

/* After one batch is refused, the assembly takes no more. */
static void take_batch(struct gw_rank_connection *c)
{
	struct gw_version_driver *driver = c->driver;

	if (!driver->spoilt && c->intake.way == GW_INTAKE_PROPOSALS)
		c->intake.take_err = gw_assembly_take_proposals(driver->assembly, c->rank.index, c->batch.p, c->batch.n,
								&c->intake.why);
	else if (!driver->spoilt)
		c->intake.take_err =
			gw_assembly_take(driver->assembly, c->rank.index, c->batch.p, c->batch.n, &c->intake.why);
	if (c->intake.take_err)
		driver->spoilt = 1;
	else
		gw_connection_send_taken(c);
	c->batch.n = 0;
	c->intake.taken++;
}

/* Returns whether the next message is a batch. A rank has a turn of one ring, so that the others need not wait. */
static int receive_batch(struct gw_rank_connection *c)
{
	int fd;

	if (c->intake.take_err || c->intake.taken == GW_RING_SLOTS) {
		c->intake.read_err = GW_EAGAIN;
		return 0;
	}
	c->intake.read_err = gw_channel_receive(c->channel, &c->intake.message, &fd);
	if (c->intake.read_err)
		return 0;
	gw_seq_close_fds(&fd, 1);
	if (c->intake.message.type == GW_MSG_pub_batch)
		c->batch = gw_connection_batch(c, &c->intake.message.u.pub_batch);
	return c->batch.n != 0;
}

/* The thread pool receives, decrypts and answers the batches of many ranks at once. */
static int take_in_parallel(void *queue, size_t i, unsigned worker)
{
	struct gw_rank_connection *c = ((struct gw_rank_connection **)queue)[i];

	(void)worker;
	if (c->intake.way == GW_INTAKE_PROPOSALS)
		take_batch(c);
	while (c->intake.way == GW_INTAKE_STREAM && (c->batch.n || receive_batch(c)))
		take_batch(c);
	return 0;
}

static int work(struct gw_job *job, unsigned worker)
{
	struct gw_trainers *server = (struct gw_trainers *)(void *)job;
	struct gw_pool *pool = server->env->pool;
	int has_parallel = 0;

	(void)worker;
	for (size_t i = 0; i < server->in_intake; i++) {
		if (server->queue[i]->intake.way != GW_INTAKE_IN_TURN)
			has_parallel = 1;
		else
			take_batch(server->queue[i]);
	}
	return has_parallel ? pool->run(pool, server->in_intake, take_in_parallel, server->queue) : 0;
}

/* --- on the loop's thread --- */

/* The last message is handled before the machine hears of the end, because it may then give the assembly to a worker.
 */
static void end_intake(struct gw_rank_connection *c, int err)
{
	const enum gw_batch_pass pass = gw_connection_place(c)->passes;

	if (pass < GW_PASS_BODIES)
		c->driver->taken_batches[c->rank.index][pass] = c->pass_batches += c->intake.taken;
	if (!err && c->intake.way == GW_INTAKE_STREAM)
		err = c->intake.read_err ? c->intake.read_err : gw_connection_take_message(c, &c->intake.message, -1);
	gw_connection_report(c, (struct gw_publish_event){.kind = GW_PUBLISH_INTAKE_ENDED,
							  .has_batches = c->intake.taken != 0,
							  .err = c->intake.take_err,
							  .text = c->intake.why.text});
	if (err && err != GW_EAGAIN)
		gw_connection_close(c, err);
	else
		gw_connection_resume(c);
}

static void start(struct gw_trainers *server);

static void on_done(struct gw_job *job, int err)
{
	struct gw_trainers *server = (struct gw_trainers *)(void *)job;

	if (server->is_stopping) /* The ranks send the version again to the next daemon. */
		return;
	for (size_t i = 0; i < server->in_intake; i++)
		end_intake(server->queue[i], err);
	server->queued -= server->in_intake;
	memmove(server->queue, server->queue + server->in_intake, server->queued * sizeof(struct gw_rank_connection *));
	server->in_intake = 0;
	start(server);
}

/* There is one job at a time, so only workers that are stopping could refuse it. */
static void start(struct gw_trainers *server)
{
	if (server->in_intake || !server->queued || server->is_stopping)
		return;
	server->in_intake = server->queued;
	server->intake_job = (struct gw_job){.work = work, .done = on_done};
	(void)gw_workers_submit(server->intake, &server->intake_job);
}

static enum gw_intake_way choose_way(const struct gw_rank_connection *c)
{
	const struct gw_rank_place *place = gw_connection_place(c);

	if (!place->owns_tiles)
		return GW_INTAKE_IN_TURN;
	if (place->passes != GW_PASS_PROPOSALS)
		return GW_INTAKE_STREAM;
	return gw_batch_has_only_proposals(c->batch.p, c->batch.n) ? GW_INTAKE_PROPOSALS : GW_INTAKE_IN_TURN;
}

void gw_intake_queue(struct gw_rank_connection *c)
{
	struct gw_trainers *server = c->server;

	assert(!c->is_queued && server->queued < GW_RANK_CONNECTIONS_MAX);
	c->intake.way = choose_way(c);
	c->intake.take_err = c->intake.read_err = 0;
	c->intake.taken = 0;
	c->intake.why.text[0] = 0;
	c->is_queued = 1;
	gw_connection_report(c, (struct gw_publish_event){.kind = GW_PUBLISH_INTAKE_BEGAN});
	server->queue[server->queued++] = c;
	start(server);
}

/* Before its first claim, a rank sends only small messages. Claims that it repeats must be skipped. */
int gw_intake_wants(const struct gw_rank_connection *c)
{
	const struct gw_rank_place *place = gw_connection_place(c);

	if (!place->owns_tiles)
		return 0;
	if (place->passes == GW_PASS_CLAIMS)
		return c->pass_batches && c->pass_batches == c->driver->taken_batches[c->rank.index][GW_PASS_CLAIMS];
	return place->passes == GW_PASS_BODIES;
}
