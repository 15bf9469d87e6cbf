/* log text|json LEVEL TIMES VALUE…: every event of the table so many times, with each value in turn under all its keys;
 * then the same in a second period. For tests/py/check_log.py. */
#include <stdlib.h>
#include <string.h>

#include "base/log.h"

static void say(const struct gw_log_event *e, char *keys, int times, char **values)
{
	const char *k[12];

	for (size_t i = 0; i < sizeof k / sizeof k[0]; i++)
		k[i] = strtok(i ? NULL : keys, " ");
	for (const char *v; (v = *values++) != NULL;)
		for (int i = 0; i < times; i++)
			gw_log(e, k[0], v, k[1], v, k[2], v, k[3], v, k[4], v, k[5], v, k[6], v, k[7], v, k[8], v, k[9],
			       v, k[10], v, k[11], v, NULL);
}

int main(int argc, char **argv)
{
	if (argc < 5)
		return 2;
	gw_log_setup((enum gw_log_level)atoi(argv[2]), strcmp(argv[1], "json") ? GW_LOG_TEXT : GW_LOG_JSON, "probe");
	for (int period = 0; period < 2; period++) {
#define GW_LOG_GROUP(title)
#define GW_LOG_EVENT(name, level, rate, keys, text, help) say(GW_LOGGED(name), (char[]){keys}, atoi(argv[3]), argv + 4);
#include "base/log.def"
		gw_log_flush();
	}
	return 0;
}
