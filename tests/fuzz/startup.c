/* Any bytes in any start-up file mean the same as themselves, and white space after a JSON object changes nothing. */
#include "fuzz.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "export/model_config.h"
#include "export/startup.h"

const char fuzz_name[] = "startup";

static void check_file(const char *file, const uint8_t *p, size_t n, const uint8_t *padded)
{
	uint8_t first[GW_STARTUP_DIGEST_BYTES], second[GW_STARTUP_DIGEST_BYTES];
	struct gw_startup a = {0}, b = {0}, none = {0};
	int err = gw_startup_put(&a, file, p, n);

	err |= gw_startup_put(&b, file, padded, n + (size_t)gw_model_config_is_json(p, n));
	assert(!err && !gw_startup_difference(&a, &b));
	gw_startup_digest(&a, first);
	gw_startup_digest(&b, second);
	assert(!memcmp(first, second, sizeof first));
	assert(strcmp(file, "config.json") != 0 || gw_startup_difference(&a, &none));
	gw_startup_remove(&b, file);
	assert(!b.count);
	gw_startup_free(&a);
	gw_startup_free(&b);
}

int LLVMFuzzerTestOneInput(const uint8_t *p, size_t n)
{
	static const char *const files[] = {"config.json",	     "generation_config.json", "tokenizer.json",
					    "tokenizer_config.json", "added_tokens.json",      "vocab.json"};
	uint8_t *padded = malloc(n + 1);

	assert(padded);
	memcpy(padded, p, n);
	padded[n] = '\n';
	for (size_t i = 0; i < sizeof files / sizeof *files; i++)
		check_file(files[i], p, n, padded);
	free(padded);
	return 0;
}
