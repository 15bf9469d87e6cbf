#include "daemon/publish/owners.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/map.h"
#include "base/num.h"
#include "daemon/publish/publish_inside.h"
#include "gate/adapter_name.h"
#include "io/os/clock.h"

enum { SLOT_NAME_BYTES = GW_POLICY_NAME_MAX + 16 };

static const char *slot_name(const struct gw_publisher *p, char name[SLOT_NAME_BYTES])
{
	(void)snprintf(name, SLOT_NAME_BYTES, "owners-%s", p->policy);
	return name;
}

/* The slot has the wall clock's time, because the loop's begins anew with the host. */
static uint64_t clock_offset_ns(const struct gw_publisher *p)
{
	return gw_clock_wall_ns() - gw_loop_now_ns(p->cfg.loop);
}

void gw_owners_load(struct gw_publisher *p)
{
	struct gw_run_owner *run = &p->owners.run;
	char slot[SLOT_NAME_BYTES];
	uint8_t *bytes = NULL;
	size_t n;

	if (!gw_store_get(p->cfg.store, slot_name(p, slot), &bytes, &n, NULL) && n == sizeof p->owners)
		memcpy(&p->owners, bytes, n);
	free(bytes);
	run->made_ns -= gw_min_u64(run->made_ns, clock_offset_ns(p));
	run->made_ns = gw_min_u64(run->made_ns, gw_loop_now_ns(p->cfg.loop)); /* The clock may have been set back. */
}

/* The publication stands if this fails, and the owners are then known until the daemon stops. */
static void save(const struct gw_publisher *p)
{
	struct gw_owners saved = p->owners;
	char slot[SLOT_NAME_BYTES];

	saved.run.made_ns += clock_offset_ns(p);
	(void)gw_store_put(p->cfg.store, slot_name(p, slot), &saved, sizeof saved, NULL);
}

void gw_owners_note_version(struct gw_publisher *p, const struct gw_publish_request *request, int is_new_run)
{
	struct gw_owners *owners = &p->owners;
	const int drops_adapters = is_new_run && owners->writers->adapter;
	const int has_new_owner = request->owner.job && request->owner.job != owners->run.job;

	if (drops_adapters)
		memset(owners->writers, 0, sizeof owners->writers);
	if (has_new_owner)
		owners->run = request->owner;
	if (drops_adapters || has_new_owner)
		save(p);
}

/* --- adapters --- */

/* A call to the pool that names no job is known by its directory. A command that names none has no job. */
static struct gw_adapter_writer writer_of(const struct gw_publish_request *request)
{
	const char *name = request->adapter;
	const size_t stem = gw_adapter_stem_bytes(name);
	struct gw_adapter_writer writer = {gw_siphash13(0, 0, name, stem ? stem : strlen(name)) | 1,
					   gw_takeover_writer(request), GW_NO_VERSION, 0};

	if (request->job[0])
		writer.job = gw_siphash13(0, 0, request->job, strlen(request->job)) | 1;
	if (stem)
		writer.step = strtoull(name + stem + strlen("-v"), NULL, 10);
	else if (request->has_version)
		writer.step = request->version;
	return writer;
}

static int is_same(const struct gw_adapter_writer *a, const struct gw_adapter_writer *b)
{
	return a->adapter == b->adapter && a->job == b->job;
}

/* Returns the last entry if the writer has none. */
static struct gw_adapter_writer *find(struct gw_owners *owners, const struct gw_adapter_writer *writer)
{
	struct gw_adapter_writer *entry = owners->writers;

	while (entry < owners->writers + GW_ADAPTER_WRITERS_KEPT - 1 && !is_same(entry, writer))
		entry++;
	return entry;
}

int gw_owners_check_adapter(struct gw_publisher *p, const struct gw_publish_request *request, struct gw_diag *why)
{
	const struct gw_adapter_writer writer = writer_of(request), *known = find(&p->owners, &writer);

	if (!is_same(known, &writer) || !known->is_replaced)
		return 0;
	/* A job that is started again keeps its directory, but goes back in its steps. Without steps, only a name
	 * tells. */
	if (writer.step == GW_NO_VERSION ? !request->job[0] : writer.step <= known->step)
		return 0;
	gw_takeover_report(p, "a job whose adapter was taken over has published it again, which was refused", 0);
	return gw_diag_set(
		why, GW_EWRONGRUN,
		"a later job has taken over this adapter, so this job's latest rollouts may have come from that "
		"job's weights. Give each job its own adapter name or policy. To take the adapter back, start "
		"this job again with another output directory or GODWIT_JOB");
}

void gw_owners_note_adapter(struct gw_publisher *p, const struct gw_publish_request *request)
{
	const struct gw_adapter_writer writer = writer_of(request);
	struct gw_adapter_writer *all = p->owners.writers, *known = find(&p->owners, &writer);
	const int was_owner = is_same(known, &writer) && !known->is_replaced;

	if (!writer.job)
		return;
	memmove(all + 1, all, (size_t)(known - all) * sizeof *all);
	all[0] = writer;
	if (was_owner)
		return;
	for (size_t i = 1; i < GW_ADAPTER_WRITERS_KEPT; i++)
		all[i].is_replaced |= all[i].adapter == writer.adapter;
	save(p);
}
