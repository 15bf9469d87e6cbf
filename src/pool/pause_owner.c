#include "pool/pause_owner.h"

#include <assert.h>
#include <string.h>

#define REPLACED "its trainer has gone, and another has connected"

/* Returns connected_n if the trainer has no connection. */
static unsigned find(const struct gw_pause_owner *o, uint64_t trainer)
{
	unsigned i = 0;

	while (i < o->connected_n && o->connected[i] != trainer)
		i++;
	return i;
}

static int is_connected(const struct gw_pause_owner *o, uint64_t trainer)
{
	return find(o, trainer) < o->connected_n;
}

/* Of several trainers the newest counts, because a later job always gets the policy. */
void gw_pause_owner_begin(struct gw_pause_owner *o, int ends_with_owner)
{
	o->owner = o->connected_n ? o->connected[o->connected_n - 1] : 0;
	o->ends_with_owner = ends_with_owner;
	o->successor = o->due_ns = 0;
	o->reason = NULL;
}

void gw_pause_owner_arrive(struct gw_pause_owner *o, uint64_t trainer)
{
	assert(trainer);
	if (o->connected_n == GW_PAUSE_TRAINERS_MAX)
		return;
	o->connected[o->connected_n++] = trainer;
	/* A job may pause first, and then start a process that publishes. */
	if (!o->owner)
		return;
	if (trainer == o->owner)
		o->due_ns = 0;
	else if (is_connected(o, o->owner))
		o->successor = trainer; /* It may only be looking at the run. */
	else
		o->reason = REPLACED;
}

void gw_pause_owner_leave(struct gw_pause_owner *o, uint64_t trainer, uint64_t now_ns)
{
	const unsigned i = find(o, trainer);

	assert(trainer);
	if (i == o->connected_n)
		return;
	o->connected_n--;
	memmove(o->connected + i, o->connected + i + 1, (o->connected_n - i) * sizeof o->connected[0]);
	/* A trainer's new connection may arrive before its old one ends. */
	if (trainer != o->owner || is_connected(o, trainer))
		return;
	if (is_connected(o, o->successor))
		o->reason = REPLACED;
	else if (o->ends_with_owner)
		o->due_ns = now_ns + GW_PAUSE_RETURN_NS;
}

void gw_pause_owner_published(struct gw_pause_owner *o, uint64_t trainer)
{
	assert(trainer);
	/* One that was there before the pause may have made the call itself. */
	if (o->owner && trainer == o->successor)
		o->reason = "another trainer has connected and published";
}

void gw_pause_owner_job_starts(struct gw_pause_owner *o, const char *reason)
{
	assert(reason);
	o->reason = reason;
}

const char *gw_pause_owner_verdict(const struct gw_pause_owner *o, uint64_t now_ns, uint64_t *again_ns)
{
	*again_ns = UINT64_MAX;
	if (o->reason || !o->due_ns)
		return o->reason;
	if (now_ns >= o->due_ns)
		return "its trainer has gone";
	*again_ns = o->due_ns;
	return NULL;
}
