/* What one rank says. */
#include <stdio.h>
#include <string.h>

#include "base/num.h"
#include "daemon/ranks/trainers_inside.h"

enum { ROWS_MAX = 512, PAGE_BYTES = 64 * 1024 }; /* of pub_tensors */

#define KEEP(to, text) (void)snprintf(to, sizeof to, "%.*s", (int)(text).n, (text).n ? (text).p : "")

/* --- hello --- */

static int admit(struct gw_rank *k, const struct gw_m_pub_hello *m, int fd)
{
	char policy[GW_POLICY_NAME_MAX + 1];
	uint64_t bytes;
	int err;

	KEEP(policy, m->policy);
	for (uint32_t i = 0; i < k->all->publishers->count; i++)
		if (k->all->rounds[i].publisher == gw_publishers_find(k->all->publishers, policy))
			k->round = &k->all->rounds[i];
	if (m->protocol != GW_PUT_PROTOCOL)
		return gw_diag_set(&k->why, GW_EVERSION,
				   "the daemon uses publisher protocol %d, but the trainer uses %u", GW_PUT_PROTOCOL,
				   m->protocol);
	if (!k->round)
		return gw_diag_set(&k->why, GW_EINVAL, "name a policy that this host publishes: %s",
				   k->all->env->cfg->publish_policy);
	if (m->rank >= m->ranks || m->ranks > GW_PUT_RANKS_MAX)
		return gw_diag_set(&k->why, GW_EINVAL,
				   "rank %u of %u is out of range: ranks are numbered from 0, and there may be at "
				   "most %d", m->rank,
				   m->ranks, GW_PUT_RANKS_MAX);
	if (!k->local)
		return 0;
	err = gw_memfd_check(fd, GW_SEAL_SIZE, GW_RING_BYTES, &bytes, &k->why);
	if (!err)
		err = gw_shm_map(fd, GW_RING_BYTES, 0, &k->ring);
	return err ? gw_diag_wrap(&k->why, err, "cannot use the rank's shared-memory buffer") : 0;
}

static int hello(struct gw_rank *k, const struct gw_m_pub_hello *m, int fd)
{
	int err = admit(k, m, fd);

	KEEP(k->run_name, m->run_name);
	KEEP(k->checkpoint, m->checkpoint);
	KEEP(k->keep, m->keep);
	memcpy(&k->proof, m->checkpoint_proof, sizeof k->proof);
	k->rank = m->rank;
	k->ranks = m->ranks;
	k->first_version = m->first_version;
	k->launch = m->launch;
	if (m->launch_age_ms && m->launch_age_ms < gw_trainers_in(k->all, 0) / 1000000)
		k->launched_ns = gw_trainers_in(k->all, 0) - m->launch_age_ms * 1000000;
	k->job = m->job;
	k->rewinds = m->rewind;
	k->is_reconnecting = m->is_reconnecting;
	k->state = GW_RANK_SEEDING;
	if (err)
		gw_rank_refuse(k, err, k->why.text);
	else
		gw_rank_seed(k);
	return 0;
}

/* --- a version --- */

/* When a rank 0 begins a turn, failures of that turn and of later ones are those of an earlier trainer. */
static void forget_failures(struct gw_round *r, uint64_t first_turn)
{
	for (size_t i = 0; i < GW_ROUND_FAILURES_MAX; i++)
		if (r->failures[i].turn >= first_turn)
			r->failures[i].ranks = 0;
}

static int begin(struct gw_rank *k, const struct gw_m_pub_begin *m)
{
	const struct gw_round_failure *failure = &k->round->failures[m->turn % GW_ROUND_FAILURES_MAX];
	/* In the first turn, a publisher that is younger than the failure belongs to a restarted trainer. */
	const int is_same_trainer = m->turn > 1 || m->age_ms > (gw_trainers_in(k->all, 0) - failure->at_ns) / 1000000;

	if (!k->rank && k->ranks > 1 && !m->resumes)
		forget_failures(k->round, m->turn);
	k->begin = *m;
	k->begun = gw_usage_now();
	k->batches = k->pass_batches = 0;
	k->is_shared = k->is_urgent = 0;
	k->deadline_ns = gw_trainers_in(k->all, m->timeout_ms);
	k->state = GW_RANK_WAITING;
	if (k->missed_err && k->missed_turn == m->turn)
		gw_rank_refuse(k, k->missed_err, k->why.text);
	else if (failure->turn == m->turn && failure->ranks == k->ranks && is_same_trainer)
		gw_rank_refuse(k, failure->err, failure->why.text);
	k->missed_err = 0;
	k->why.text[0] = 0;
	return 0;
}

static int list(struct gw_rank *k, uint32_t first)
{
	const struct gw_image *im = k->round->newest.resident->image;
	struct gw_msg m = {.type = GW_MSG_pub_tensors};
	struct gw_r_pub_tensor rows[ROWS_MAX];
	uint8_t shapes[ROWS_MAX][8 * GW_RANK_MAX];
	uint32_t n = 0;

	if (first >= gw_image_tensors(im))
		return GW_EMALFORMED;
	for (size_t bytes = 0; n < ROWS_MAX && bytes < PAGE_BYTES && first + n < gw_image_tensors(im); n++) {
		const struct gw_tensor *t = gw_image_tensor(im, first + n);

		for (size_t i = 0; i < t->rank; i++)
			gw_put_le64(shapes[n] + 8 * i, t->shape[i]);
		rows[n] = (struct gw_r_pub_tensor){
			{t->name, strlen(t->name)}, t->dtype, {shapes[n], 8u * t->rank}, t->offset, 0, 0};
		gw_image_coding(im, first + n, &rows[n].axis, &rows[n].companion);
		bytes += rows[n].name.n + rows[n].shape.n;
	}
	m.u.pub_tensors.rows.v = rows;
	m.u.pub_tensors.rows.n = n;
	gw_rank_send(k, &m, -1);
	return 0;
}

static int read_scales(struct gw_rank *k, const struct gw_m_pub_read *m)
{
	const struct gw_shm *base = &k->round->newest.resident->memory;

	if (!m->bytes || m->bytes > GW_OLD_BITS_MAX || m->offset > base->n || m->bytes > base->n - m->offset)
		return GW_EMALFORMED;
	k->round->heard_ns = gw_trainers_in(k->all, 0);
	gw_rank_send(k, &(struct gw_msg){.type = GW_MSG_pub_old, .u.pub_old.records = {base->p + m->offset, m->bytes}}, -1);
	return 0;
}

struct gw_bytes gw_rank_batch(const struct gw_rank *k, const struct gw_m_pub_batch *m)
{
	if (m->slot >= GW_RING_SLOTS || m->slot_bytes > GW_BATCH_MAX || m->records.n > GW_BATCH_MAX)
		return (struct gw_bytes){0};
	return k->local ? (struct gw_bytes){k->ring.p + (size_t)m->slot * GW_BATCH_MAX, m->slot_bytes} : m->records;
}

/* A rank that has connected again repeats its batches. Only bodies may reach the assembly twice. */
static int take(struct gw_rank *k, const struct gw_m_pub_batch *m)
{
	struct gw_seat *seat = gw_rank_seat(k);

	k->batch = gw_rank_batch(k, m);
	if (!k->batch.n)
		return GW_EMALFORMED;
	if (seat->passes < GW_PASS_BODIES && k->pass_batches < seat->batches[seat->passes]) {
		k->pass_batches++;
		k->round->heard_ns = gw_trainers_in(k->all, 0);
		gw_rank_send(k, &(struct gw_msg){.type = GW_MSG_pub_taken, .u.pub_taken.batches = ++k->batches}, -1);
		return 0;
	}
	gw_rank_queue(k);
	return 0;
}

static int receipt(struct gw_rank *k, const struct gw_m_pub_receipt *m)
{
	if (m->batches != k->batches)
		return GW_ETRUNC;
	k->round->newest.trial |= m->trial;
	gw_rank_end_pass(k, m->is_current);
	return 0;
}

static int give_up(struct gw_rank *k, const struct gw_m_pub_abort *m)
{
	char text[401];

	KEEP(text, m->text);
	if (gw_rank_is_needed(k)) {
		k->round->is_withdrawn = !m->is_fault;
		gw_round_fail(k->round, GW_EINTR, "rank %u aborted the version: %s", k->rank, text);
	}
	return GW_ECLOSED;
}

static void answer_ping(struct gw_rank *k, const struct gw_m_pub_ping *ping)
{
	struct gw_msg m = {.type = GW_MSG_pub_ping};
	struct gw_r_host_status now = {0};

	/* Such a rank sends nothing else while it compares. */
	if (k->state == GW_RANK_PUTTING && (k->begin.owns_tiles || k->begin.token) && !ping->is_idle)
		k->round->heard_ns = gw_trainers_in(k->all, 0);
	if (k->round)
		gw_publisher_progress(k->round->publisher, &now);
	m.u.pub_ping = (struct gw_m_pub_ping){ping->value, now.activity, now.done_bytes, .total_bytes = now.total_bytes};
	m.u.pub_ping.has_all_ranks = k->round && k->state == GW_RANK_ENDED && gw_round_passes(k->round);
	if (k->round && k->state == GW_RANK_ENDED && ping->value == GW_PING_WAITING)
		gw_rank_seat(k)->awaits_outcome = 1;
	if (k->round && k->state == GW_RANK_ENDED && ping->value == GW_PING_FAREWELL)
		gw_rank_seat(k)->has_exited = 1;
	k->is_urgent |= ping->is_urgent;
	gw_rank_send(k, &m, -1);
}

int gw_rank_message(struct gw_rank *k, const struct gw_msg *m, int fd)
{
	int putting = k->state == GW_RANK_PUTTING;

	if (k->state == GW_RANK_REFUSED) /* it has not read that yet */
		return 0;
	if (k->state == GW_RANK_NEW)
		return m->type == GW_MSG_pub_hello ? hello(k, &m->u.pub_hello, fd) : GW_ESTATE;
	switch (m->type) {
	case GW_MSG_pub_begin:
		return k->state == GW_RANK_IDLE ? begin(k, &m->u.pub_begin) : GW_ESTATE;
	case GW_MSG_pub_list:
		return putting ? list(k, m->u.pub_list.first) : GW_ESTATE;
	case GW_MSG_pub_read:
		return putting && k->begin.maps_scales ? read_scales(k, &m->u.pub_read) : GW_ESTATE;
	case GW_MSG_pub_batch:
		return putting ? take(k, &m->u.pub_batch) : GW_ESTATE;
	case GW_MSG_pub_receipt:
		return putting ? receipt(k, &m->u.pub_receipt) : GW_ESTATE;
	case GW_MSG_pub_taken:
		if (k->state != GW_RANK_FETCHING)
			return GW_ESTATE;
		gw_rank_send_corrections(k);
		return 0;
	case GW_MSG_pub_abort:
		return give_up(k, &m->u.pub_abort);
	case GW_MSG_pub_ping:
		answer_ping(k, &m->u.pub_ping);
		return 0;
	default:
		return GW_EUNKNOWN;
	}
}
