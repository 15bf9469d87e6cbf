/* A configuration file is refused, or its values written as a file again are the same configuration. */
#include "fuzz.h"

#include <assert.h>
#include <stdio.h>
#include <string.h>

#include "config/config.h"

const char fuzz_name[] = "config";

static struct gw_config first, again;

int LLVMFuzzerTestOneInput(const uint8_t *p, size_t n)
{
	struct gw_diag why = {""};
	struct gw_wr w;

	if (gw_config_parse(&first, (const char *)p, n, "first", NULL))
		return 0;
	gw_wr_init(&w, GW_CONFIG_FILE_MAX);
	if (gw_config_write(&first, &w) || gw_config_parse(&again, (const char *)w.p, w.n, "again", &why)) {
		(void)fprintf(stderr, "%s\n", why.text);
		assert(!"what was taken is refused");
	}
	gw_wr_free(&w);
	assert(!memcmp(&first, &again, sizeof first));
	return 0;
}
