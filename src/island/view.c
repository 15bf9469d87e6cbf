/* What health reports say about the island. */
#include <stdio.h>

#include "island/inner.h"

/* A commit takes less time than this, and a wait that ends by itself is not worth reporting. */
#define REPORT_AFTER_NS 1000000000ull

struct gw_island_view gw_island_view(const struct gw_island *i)
{
	return (struct gw_island_view){.serves = i->served != GW_VERSION_NONE,
				       .waits = i->held != GW_VERSION_NONE && !i->by_folder,
				       .has_engine = i->has_engine,
				       .has_outdated_engine = i->has_outdated_engine,
				       .is_at_stop = i->served != GW_VERSION_NONE && i->served >= i->stop.number &&
						     gw_island_same_run(i->stop.run, i->run),
				       .engines_before = i->engines_before,
				       .error = i->error};
}

struct gw_island_engine_view gw_island_engine_view(const struct gw_island *i, uint32_t engine)
{
	return (struct gw_island_engine_view){.is_up_to_date = gw_team_is_front(&i->team, engine),
					      .must_reload = i->e[engine].load != GW_VERSION_NONE,
					      .run = i->e[engine].run};
}

/* Lists the hosts that this one waits for. If they do not all fit, the list ends with the number of the rest. */
static void list_awaited_hosts(const struct gw_island *i, char *out, size_t cap)
{
	const struct gw_roster *roster = gw_mesh_roster(i->cfg.mesh);
	const size_t room = cap - sizeof " and 4294967295 more";
	unsigned rest = 0;
	size_t n = 0;

	for (gw_host h = 1; h < roster->n; h++) {
		const struct gw_roster_entry *e = gw_roster_at(roster, h);

		if (!e || e->region != 0 || !gw_flip_waits_for(i->flip, e->record->identity))
			continue;
		if (n + 2 + strlen(e->record->name) < room)
			n += (size_t)snprintf(out + n, cap - n, "%s%s", n ? ", " : "", e->record->name);
		else
			rest++;
	}
	if (!n)
		(void)snprintf(out, cap, "the other hosts");
	else if (rest)
		(void)snprintf(out + n, cap - n, " and %u more", rest);
}

size_t gw_island_describe_wait(const struct gw_island *i, char *out, size_t cap)
{
	struct gw_flip_view v;
	char hosts[160];

	gw_flip_view(i->flip, &v);
	out[0] = 0;
	if (gw_island_now_ns(i) < v.since_ns + REPORT_AFTER_NS ||
	    (v.phase == GW_FLIP_NONE && !v.behind && !v.waits && v.staged == GW_VERSION_NONE))
		return 0;
	list_awaited_hosts(i, hosts, sizeof hosts);
	if (v.phase == GW_FLIP_REPORTED)
		(void)snprintf(out, cap, "paused: asking %s whether the island committed version %llu", hosts,
			       (unsigned long long)v.to);
	else if (v.phase == GW_FLIP_ADOPTED)
		(void)snprintf(out, cap, "paused: waiting for %s to commit version %llu", hosts,
			       (unsigned long long)v.to);
	else if (v.phase == GW_FLIP_NONE && v.behind)
		(void)snprintf(out, cap, "paused: catching up with the version that the island serves");
	else if (v.phase == GW_FLIP_NONE && v.waits)
		(void)snprintf(out, cap, "paused: waiting for %s to confirm the island's version", hosts);
	else if (v.phase == GW_FLIP_NONE)
		(void)snprintf(out, cap, "version %llu is staged; waiting for %s", (unsigned long long)v.staged, hosts);
	return strlen(out);
}
