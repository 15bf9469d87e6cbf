/* `godwit try` hands over to the Python package godwit_engines.trial, in contrib/engines. */
#include "tools/cli/host/host.h"

static int run(struct args *a)
{
	const char *report = arg_value(a, "o");

	bypass_proxies();
	return python_take_over(a, "godwit_engines.trial", report ? report : "godwit-try-report.json");
}

static const struct opt opts[] = {
	{"o", "FILE", "report file to write (default: godwit-try-report.json)"},
	{NULL, NULL, NULL},
};

const struct cmd cmd_try = {
	.verb = "try",
	.args = "vllm|sglang MODEL [ARGUMENT…]",
	.does = "update a model in a real engine, and compare the result with a fresh start",
	.min = 2,
	.max = CMD_PASSES_ON,
	.opts = opts,
	.run = run,
};
