/* The rows of log.def. */
#include "base/log.h"
#include "base/quiet.h"

#define ALWAYS NULL
#define LIMITED (&(struct gw_quiet){.left_out = 0})

#define GW_LOG_GROUP(title)
#define GW_LOG_EVENT(name, level, rate, keys, text, help)                                                              \
	const struct gw_log_event gw_logged_##name = {#name, text, GW_LOG_##level, rate};
#include "base/log.def"
#undef GW_LOG_EVENT

static const struct gw_log_event *const events[] = {
#define GW_LOG_EVENT(name, level, rate, keys, text, help) &gw_logged_##name,
#include "base/log.def"
};

void gw_log_flush(void)
{
	for (size_t i = 0; i < sizeof events / sizeof events[0]; i++) {
		uint64_t n = events[i]->quiet ? gw_quiet_turn(events[i]->quiet) : 0;
		struct gw_log_event count = *GW_LOGGED(lines_left_out);

		count.level = events[i]->level; /* who sees the lines sees their count */
		if (n)
			gw_log(&count, "of", events[i]->name, "times", GW_LOG_U64(n), NULL);
	}
}
