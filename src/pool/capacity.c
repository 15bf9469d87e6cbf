#include "pool/capacity.h"

#include "base/num.h"

#define MARGIN 1.25		 /* A smaller ratio may be chance. */
#define CROWDED 1.125		 /* requests for each slot */
#define WEIGHT_MAX 4.0		 /* and its inverse is the least */
#define TIMED_MIN_NS 20000000ull /* The time of a quicker reply says more about the hosts than about the engine. */

enum {
	/* Points for a queue: those of a clear sample, and those that show the slots, and that make sessions move.
	 * Three samples are needed because a gate sends each of vLLM's reports twice. */
	CLEAR_POINTS = 4,
	SLOTS_POINTS = 3 * CLEAR_POINTS,
	SESSION_POINTS = 9 * CLEAR_POINTS,
	DOUBLING_SAMPLES = 16,
	SPEED_SECONDS = 32, /* The speed is that of as much work as the engine does in this time at its peak. */
	IGNORED_PERIODS = 32,
};

static double larger(double a, double b)
{
	return a > b ? a : b;
}

static double smaller(double a, double b)
{
	return a < b ? a : b;
}

/* --- learning --- */

/* A queue shows the slots only if it lasts. While the batch still grows, the engine is merely reading prompts. That is
 * also the likely cause if a few requests wait although the batch is below its peak. */
static void sample(struct gw_capacity *c, double running, double waiting, uint32_t outstanding)
{
	const int has_queue = running > 0 && waiting >= larger(1, running / 16);
	const int is_clear = running >= c->peak - c->peak / 32 || waiting >= 2 + running / 4;

	if (!has_queue || running > c->peak + c->peak / 16)
		c->queue_points = 0;
	if (has_queue)
		c->queue_points += is_clear ? CLEAR_POINTS : 1;
	else if (c->slots > 0 && outstanding >= c->limit)
		c->calm_samples++;
	if (c->queue_points >= SLOTS_POINTS) {
		c->calm_samples = 0;
		c->peak -= c->peak / 8;
	}
	c->peak = larger(running, c->peak);
	c->highest_peak = larger(running, c->highest_peak);
	if (c->queue_points >= SLOTS_POINTS || c->slots > 0)
		c->slots = c->peak;
}

void gw_capacity_report(struct gw_capacity *c, const struct gw_engine_load *load, uint32_t outstanding)
{
	const uint64_t counter = load->v[GW_LOAD_GENERATION_TOKENS];
	const double running = (double)load->v[GW_LOAD_RUNNING];

	c->mean_outstanding += (outstanding - c->mean_outstanding) / 4;
	if (c->mean_outstanding < c->slots / 4) /* The work that has held its batch down is over. */
		c->slots = c->peak = c->highest_peak;
	c->repeats = counter && counter == c->token_counter ? c->repeats + 1 : 0;
	if (!load->is_known)
		return;
	c->is_reported = 1;
	if (c->repeats < 2) /* An old report does not show that a queue lasts. */
		sample(c, running, (double)load->v[GW_LOAD_WAITING], outstanding);
	if (c->token_counter && counter >= c->token_counter && c->repeats < SPEED_SECONDS / 2) {
		const double kept = 1 - running / (SPEED_SECONDS * larger(c->peak, 1));

		c->tokens = c->tokens * kept + (double)(counter - c->token_counter);
		c->request_seconds = c->request_seconds * kept + running;
	}
	c->token_counter = counter;
}

/* A period is a little shorter than a reply, so each of its replies has had a slot of its own, and their excess time
 * was spent waiting. That holds only for requests of equal length, which never overtake each other by a period. */
static void end_period(struct gw_capacity *c, const struct gw_timed_reply *next)
{
	const double present = smaller((double)c->period_sum_ns / (double)c->reply_ns, next->outstanding);

	if (next->oldest_outstanding_turn < c->period_turn || c->reply_ns < TIMED_MIN_NS)
		*c = (struct gw_capacity){.ignored_periods = IGNORED_PERIODS};
	else if (c->ignored_periods)
		c->ignored_periods--;
	else
		sample(c, c->period_replies,
		       present < CROWDED * c->period_replies ? 0 : present + 0.5 - c->period_replies,
		       next->outstanding);
	c->period_sum_ns = c->period_replies = 0;
}

int gw_capacity_time(struct gw_capacity *c, const struct gw_timed_reply *reply, uint64_t now_ns)
{
	const uint64_t took_ns = gw_max_u64(now_ns - reply->sent_ns, 1);
	const int ends_period = c->period_replies && now_ns >= c->period_ends_ns;

	if (c->is_reported)
		return 0;
	if (ends_period)
		end_period(c, reply);
	if (!c->reply_ns || took_ns < c->reply_ns || reply->outstanding_when_sent == 1)
		c->reply_ns = took_ns;
	else if (reply->outstanding_when_sent <= c->slots)
		c->reply_ns += (took_ns - c->reply_ns) / 8;
	if (!c->period_replies++) {
		c->period_ends_ns = now_ns + gw_max_u64(c->reply_ns, TIMED_MIN_NS) * 9 / 10;
		c->period_turn = reply->turn;
	}
	c->period_sum_ns += took_ns;
	return ends_period;
}

/* --- comparing --- */

/* Returns the tokens that a running request gets in a second, or 0 if that is not known yet. */
static double speed_of(const struct gw_capacity *c)
{
	return c->request_seconds >= SPEED_SECONDS * larger(c->peak, 2) / 4 ? c->tokens / c->request_seconds : 0;
}

void gw_capacity_add(struct gw_fleet_capacity *fleet, const struct gw_capacity *c)
{
	fleet->most_slots = larger(fleet->most_slots, c->slots);
	fleet->highest_peak = larger(fleet->highest_peak, c->peak);
	fleet->speed_sum += speed_of(c);
	fleet->speed_n += speed_of(c) > 0;
}

/* Slots may become more, so a limit that causes no queue rises, slowly at first, like the window of CUBIC (RFC 9438).
 * An engine that has never had a queue gets a limit too, or else it would get all that is too much for the others. */
void gw_capacity_compare(struct gw_capacity *c, const struct gw_fleet_capacity *fleet)
{
	const double x = (double)c->calm_samples / DOUBLING_SAMPLES;
	const double ratio = speed_of(c) > 0 ? speed_of(c) * fleet->speed_n / fleet->speed_sum : 1;
	double limit = UINT32_MAX;

	if (c->slots > 0)
		limit = c->slots * (1 + x * x * x) + 0.5;
	else if (fleet->most_slots > 0)
		limit = larger(fleet->most_slots + 0.5, (c->peak > 0 ? c->peak : fleet->highest_peak) * MARGIN + 1);
	c->limit = (uint32_t)smaller(limit, UINT32_MAX);
	c->weight = ratio > 1 ? larger(1, ratio / MARGIN) : smaller(1, ratio * MARGIN);
	c->weight = larger(1 / WEIGHT_MAX, smaller(c->weight, WEIGHT_MAX));
}

/* Any free slot is better than a queue. Queues are compared by the time that they take. */
uint64_t gw_capacity_load(const struct gw_capacity *c, uint32_t outstanding)
{
	const double scale = 65536 / c->weight;

	if (outstanding < c->limit)
		return (uint64_t)(scale * outstanding);
	return GW_CAPACITY_LOAD_MAX / 2 + (uint64_t)(scale * (outstanding + 1 - c->limit) / c->limit);
}

/* The arguments are requests for each slot. */
static int is_much_fuller(double own, double other)
{
	return own >= (other <= 1 ? CROWDED : 2 * other);
}

int gw_capacity_is_crowded(const struct gw_capacity *own, uint32_t own_outstanding, const struct gw_capacity *other,
			   uint32_t other_outstanding)
{
	return is_much_fuller((own_outstanding + 1.0) / own->limit, (other_outstanding + 1.0) / other->limit);
}

int gw_capacity_stays_crowded(const struct gw_capacity *own, const struct gw_capacity *other)
{
	return own->is_reported && own->queue_points >= SESSION_POINTS &&
	       is_much_fuller(own->mean_outstanding / own->limit, other->mean_outstanding / other->limit);
}
