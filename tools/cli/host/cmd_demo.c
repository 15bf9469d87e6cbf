/* `godwit demo` hands over to the Python module godwit.demo, in contrib/python. */
#include "tools/cli/host/host.h"

static int run(struct args *a)
{
	const char *model = arg_value(a, "model");

	if (model && !model[0])
		return gw_diag_set(&a->why, GW_EINVAL, "--model needs the path of a checkpoint directory");
	return model && checkpoint_find(a, &model, 0) ? GW_ENOENT : python_take_over(a, "godwit.demo", model);
}

static const struct opt opts[] = {
	{"model", "DIR", "use this safetensors checkpoint, which is only read (default: generate a small model)"},
	{NULL, NULL, NULL},
};

const struct cmd cmd_demo = {
	"demo", "",  "run a trainer and several engines on this machine, and check that their weights match", 0, 0,
	opts,	run,
};
