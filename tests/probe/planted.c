/*
 * Commits the fault that its argument names, for tests/check_sanitizers.sh. The overrun and the misaligned access
 * happen inside libgw_base, which shows that the project's libraries are instrumented too.
 */
#include <limits.h>
#include <stdlib.h>
#include <string.h>

#include "base/buf.h"

static void read_past_allocation(void)
{
	struct gw_rd reader;
	uint8_t *bytes = calloc(1, 4);

	gw_rd_init(&reader, bytes, 8);
	(void)gw_rd_u32(&reader);
	(void)gw_rd_u8(&reader);
	free(bytes);
}

/* Leaks many buffers, because a stale pointer on the stack can hide the last one. */
static void leak_buffers(void)
{
	for (int i = 0; i < 100; i++) {
		struct gw_wr writer;

		gw_wr_init(&writer, 1);
		gw_wr_u8(&writer, 0);
	}
}

int main(int argc, char **argv)
{
	const char *fault = argc == 2 ? argv[1] : "";
	volatile int largest = INT_MAX;
	struct gw_rd readers[2];

	if (!strcmp(fault, "overrun"))
		read_past_allocation();
	else if (!strcmp(fault, "leak"))
		leak_buffers();
	else if (!strcmp(fault, "overflow"))
		largest = largest + argc;
	else if (!strcmp(fault, "misaligned"))
		gw_rd_init((void *)((char *)readers + 1), "", 0);
	else if (strcmp(fault, "none"))
		return 2;
	return 0;
}
