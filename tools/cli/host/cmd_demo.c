/* `godwit demo` hands over to the Python module godwit.demo, in contrib/python. */
#include <errno.h>
#include <limits.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "tools/cli/cmd.h"

/*
 * This does what `python -m godwit.demo` does, with two differences. It does not search the current directory, where
 * anything named godwit would hide the package, and it says what to do if the package is missing.
 */
static const char start_module[] =
	"import sys\n"
	"sys.path[:] = filter(None, sys.path)\n"
	"try:\n"
	"    from godwit.demo.__main__ import main\n"
	"except KeyboardInterrupt:\n"
	"    sys.exit(130)\n"
	"except ImportError as error:\n"
	"    sys.exit('godwit demo: %s cannot import the Python package godwit (%s); install it with '\n"
	"             '`pip install ./contrib/python` in the source directory of Godwit, or set GODWIT_PYTHON to a '\n"
	"             'Python that has it' % (sys.executable, error))\n"
	"sys.exit(main())\n";

static int run(struct args *a)
{
	char self[PATH_MAX] = "";
	const char *chosen = getenv("GODWIT_PYTHON"), *python = chosen && chosen[0] ? chosen : "python3";
	const char *model = arg_value(a, "model");
	const char *argv[] = {python, "-B", "-c", start_module, self, model, NULL};

	if (model && !model[0])
		return gw_diag_set(&a->why, GW_EINVAL, "--model needs the path of a checkpoint directory");
	if (readlink("/proc/self/exe", self, sizeof self - 1) < 0)
		return gw_diag_set(&a->why, GW_EIO,
				   "cannot read /proc/self/exe: %s; the demo needs /proc to be mounted",
				   strerror(errno));
	(void)execvp(python, (char *const *)argv);
	return gw_diag_set(&a->why, GW_EIO,
			   "cannot run %s: %s; set GODWIT_PYTHON to a Python that has the package godwit", python,
			   strerror(errno));
}

static const struct opt opts[] = {
	{"model", "DIR", "use this safetensors checkpoint, which is only read (default: generate a small model)"},
	{NULL, NULL, NULL},
};

const struct cmd cmd_demo = {
	"demo", "",  "run a trainer and several engines on this machine, and check that their weights match", 0, 0,
	opts,	run,
};
