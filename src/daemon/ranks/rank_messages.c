/* Checks a rank's messages, and turns them into events. What only reads the base is answered here. */
#include <stdio.h>

#include "base/num.h"
#include "daemon/ranks/server.h"
#include "io/os/clock.h"

enum { ROWS_MAX = 512, PAGE_BYTES = 64 * 1024 }; /* of pub_tensors */

static void copy_text(char *out, size_t size, struct gw_text text)
{
	(void)snprintf(out, size, "%.*s", (int)text.n, text.n ? text.p : "");
}

/* --- hello --- */

static struct gw_version_driver *find_driver(struct gw_trainers *server, struct gw_text name)
{
	char policy[GW_POLICY_NAME_MAX + 1];

	copy_text(policy, sizeof policy, name);
	for (uint32_t i = 0; i < server->publishers->count; i++)
		if (server->drivers[i].publisher == gw_publishers_find(server->publishers, policy))
			return &server->drivers[i];
	return NULL;
}

static int map_ring(struct gw_rank_connection *c, int fd, struct gw_diag *why)
{
	uint64_t bytes;
	int err = gw_memfd_check(fd, GW_SEAL_SIZE, GW_RING_BYTES, &bytes, why);

	if (!err)
		err = gw_shm_map(fd, GW_RING_BYTES, 0, &c->ring);
	return err ? gw_diag_wrap(why, err, "cannot use the rank's shared-memory buffer") : 0;
}

static int accept_hello(struct gw_rank_connection *c, const struct gw_m_pub_hello *m, int fd, struct gw_diag *why)
{
	int err;

	if (m->protocol != GW_PUT_PROTOCOL)
		return gw_diag_set(why, GW_EVERSION, "the daemon uses publisher protocol %d, but the trainer uses %u",
				   GW_PUT_PROTOCOL, m->protocol);
	if (!m->process)
		return gw_diag_set(why, GW_EVERSION, "the trainer's libgodwit is older than 0.5.0; upgrade it");
	if (!find_driver(c->server, m->policy))
		return gw_diag_set(why, GW_EINVAL, "name a policy that this host publishes: %s",
				   c->server->env->cfg->publish_policy);
	if (m->rank >= m->ranks || m->ranks > GW_PUT_RANKS_MAX)
		return gw_diag_set(
			why, GW_EINVAL,
			"rank %u of %u is out of range: ranks are numbered from 0, and there may be at most %d",
			m->rank, m->ranks, GW_PUT_RANKS_MAX);
	err = c->is_local ? map_ring(c, fd, why) : 0;
	return err || m->rank ? err : gw_checkpoint_check_new(c, m);
}

static void take_hello(struct gw_rank_connection *c, const struct gw_m_pub_hello *m, int fd)
{
	struct gw_diag why = {""};
	const int err = accept_hello(c, m, fd, &why);

	if (err) {
		c->is_turned_away = 1;
		gw_connection_send_refusal(c, err, why.text);
		return;
	}
	c->driver = find_driver(c->server, m->policy);
	c->job = m->job;
	gw_connection_begin_steps(c, m);
	copy_text(c->keep, sizeof c->keep, m->keep);
	gw_connection_report(c,
			     (struct gw_publish_event){.kind = GW_PUBLISH_HELLO, .hello = m, .is_local = c->is_local});
}

/* --- a version --- */

static int take_begin(struct gw_rank_connection *c, const struct gw_m_pub_begin *m)
{
	if (!m->token || (!c->rank.index && !m->job))
		return GW_EMALFORMED;
	c->begun = gw_usage_now();
	c->awaits_release = m->is_background && !c->rank.index;
	c->batches = c->pass_batches = 0;
	gw_connection_report(c, (struct gw_publish_event){.kind = GW_PUBLISH_BEGIN, .begin = m});
	return 0;
}

static int list_tensors(struct gw_rank_connection *c, uint32_t first)
{
	const struct gw_image *image = c->driver->newest.resident->image;
	struct gw_msg m = {.type = GW_MSG_pub_tensors};
	struct gw_r_pub_tensor rows[ROWS_MAX];
	uint8_t shapes[ROWS_MAX][8 * GW_RANK_MAX];
	uint32_t n = 0;

	if (first >= gw_image_tensors(image))
		return GW_EMALFORMED;
	for (size_t bytes = 0; n < ROWS_MAX && bytes < PAGE_BYTES && first + n < gw_image_tensors(image); n++) {
		const struct gw_tensor *t = gw_image_tensor(image, first + n);

		for (size_t i = 0; i < t->rank; i++)
			gw_put_le64(shapes[n] + 8 * i, t->shape[i]);
		rows[n] = (struct gw_r_pub_tensor){gw_text_of(t->name), t->dtype, {shapes[n], 8u * t->rank},
						   t->offset,		0,	  0};
		gw_image_coding(image, first + n, &rows[n].axis, &rows[n].companion);
		bytes += rows[n].name.n + rows[n].shape.n;
	}
	m.u.pub_tensors.rows.v = rows;
	m.u.pub_tensors.rows.n = n;
	gw_connection_send(c, &m, -1);
	gw_connection_report(c, (struct gw_publish_event){.kind = GW_PUBLISH_PROGRESS});
	return 0;
}

static int read_scales(struct gw_rank_connection *c, const struct gw_m_pub_read *m)
{
	const struct gw_shm *base = &c->driver->newest.resident->memory;

	if (!c->rank.begin.maps_scales)
		return GW_ESTATE;
	if (!m->bytes || m->bytes > GW_OLD_BITS_MAX || m->offset > base->n || m->bytes > base->n - m->offset)
		return GW_EMALFORMED;
	gw_connection_send(
		c, &(struct gw_msg){.type = GW_MSG_pub_old, .u.pub_old.records = {base->p + m->offset, m->bytes}}, -1);
	gw_connection_report(c, (struct gw_publish_event){.kind = GW_PUBLISH_PROGRESS});
	return 0;
}

struct gw_bytes gw_connection_batch(const struct gw_rank_connection *c, const struct gw_m_pub_batch *m)
{
	if (m->slot >= GW_RING_SLOTS || m->slot_bytes > GW_BATCH_MAX || m->records.n > GW_BATCH_MAX)
		return (struct gw_bytes){0};
	return c->is_local ? (struct gw_bytes){c->ring.p + (size_t)m->slot * GW_BATCH_MAX, m->slot_bytes} : m->records;
}

/* A rank that has connected again repeats its batches. Only bodies may reach the assembly twice. */
static int is_repeating(const struct gw_rank_connection *c)
{
	const enum gw_batch_pass pass = gw_connection_place(c)->passes;

	return pass < GW_PASS_BODIES && c->pass_batches < c->driver->taken_batches[c->rank.index][pass];
}

/* A rank sends its first pass when the trainer has ended the version. */
static void note_release(struct gw_rank_connection *c)
{
	if (c->awaits_release)
		c->driver->publisher->handover.released_ns = gw_clock_wall_ns();
	c->awaits_release = 0;
}

static int take_batch(struct gw_rank_connection *c, const struct gw_m_pub_batch *m)
{
	const struct gw_bytes batch = gw_connection_batch(c, m);

	if (!batch.n)
		return GW_EMALFORMED;
	note_release(c);
	if (!is_repeating(c)) {
		c->batch = batch;
		return 0;
	}
	c->pass_batches++;
	gw_connection_send_taken(c);
	gw_connection_report(c, (struct gw_publish_event){.kind = GW_PUBLISH_PROGRESS});
	return 0;
}

static int take_receipt(struct gw_rank_connection *c, const struct gw_m_pub_receipt *m)
{
	if (m->batches != c->batches)
		return GW_ETRUNC;
	note_release(c);
	c->driver->trial |= m->all_trial;
	gw_connection_report(c, (struct gw_publish_event){.kind = GW_PUBLISH_PASS_ENDED, .is_current = m->is_current});
	return 0;
}

static int take_abort(struct gw_rank_connection *c, const struct gw_m_pub_abort *m)
{
	char text[401];

	copy_text(text, sizeof text, m->text);
	gw_connection_report(
		c, (struct gw_publish_event){.kind = GW_PUBLISH_ABORT, .text = text, .is_fault = m->is_fault});
	return GW_ECLOSED;
}

static int answer_ping(struct gw_rank_connection *c, const struct gw_m_pub_ping *ping)
{
	struct gw_msg m = {.type = GW_MSG_pub_ping};
	struct gw_r_host_status now = {0};
	char awaited[GW_RANK_REASON_BYTES] = "";

	if (ping->awaited.n)
		gw_connection_explain_wait(c, awaited);
	gw_publisher_progress(c->driver->publisher, &now);
	m.u.pub_ping =
		(struct gw_m_pub_ping){ping->value, now.activity, now.done_bytes, .total_bytes = now.total_bytes};
	m.u.pub_ping.awaited = gw_text_of(awaited);
	m.u.pub_ping.has_all_ranks = c->rank.phase == GW_RANK_ENDED && gw_version_passes(c->driver->version);
	gw_connection_send(c, &m, -1);
	gw_connection_report(c, (struct gw_publish_event){.kind = GW_PUBLISH_PING, .ping = ping});
	return 0;
}

static int take_from_rank(struct gw_rank_connection *c, const struct gw_msg *m)
{
	const enum gw_rank_phase phase = c->rank.phase;

	switch (m->type) {
	case GW_MSG_pub_begin:
		return phase == GW_RANK_IDLE ? take_begin(c, &m->u.pub_begin) : GW_ESTATE;
	case GW_MSG_pub_list:
		return phase == GW_RANK_PUTTING ? list_tensors(c, m->u.pub_list.first) : GW_ESTATE;
	case GW_MSG_pub_read:
		return phase == GW_RANK_PUTTING ? read_scales(c, &m->u.pub_read) : GW_ESTATE;
	case GW_MSG_pub_batch:
		return phase == GW_RANK_PUTTING ? take_batch(c, &m->u.pub_batch) : GW_ESTATE;
	case GW_MSG_pub_receipt:
		return phase == GW_RANK_PUTTING ? take_receipt(c, &m->u.pub_receipt) : GW_ESTATE;
	case GW_MSG_pub_taken:
		if (phase != GW_RANK_FETCHING)
			return GW_ESTATE;
		gw_version_driver_send_corrections(c);
		return 0;
	case GW_MSG_pub_abort:
		return take_abort(c, &m->u.pub_abort);
	case GW_MSG_pub_ping:
		return answer_ping(c, &m->u.pub_ping);
	case GW_MSG_pub_step:
		return gw_connection_confirm_step(c);
	default:
		return GW_EUNKNOWN;
	}
}

int gw_connection_take_message(struct gw_rank_connection *c, const struct gw_msg *m, int fd)
{
	if (c->is_turned_away || c->rank.phase == GW_RANK_REFUSED) /* It has not read that yet. */
		return 0;
	if (c->driver)
		return take_from_rank(c, m);
	if (m->type != GW_MSG_pub_hello)
		return GW_ESTATE;
	take_hello(c, &m->u.pub_hello, fd);
	return 0;
}
