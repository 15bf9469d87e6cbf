/* Commands that are written in Python. */
#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "tools/cli/host/host.h"

/*
 * This does what `python -m MODULE` does, with two differences. It does not search the current directory, where
 * anything named godwit would hide the package, and it says what to do if the package is missing.
 */
static const char start_module[] =
	"import importlib, sys\n"
	"sys.path[:] = filter(None, sys.path)\n"
	"verb, package = sys.argv.pop(1), sys.argv.pop(1)\n"
	"try:\n"
	"    main = importlib.import_module(f'{package}.__main__').main\n"
	"except KeyboardInterrupt:\n"
	"    sys.exit(130)\n"
	"except ImportError as error:\n"
	"    sys.exit('godwit %s: %s cannot import the Python package godwit (%s); install it with '\n"
	"             '`pip install ./contrib/python` in the source directory of Godwit, or set GODWIT_PYTHON to a '\n"
	"             'Python that has it' % (verb, sys.executable, error))\n"
	"sys.exit(main())\n";

int python_take_over(struct args *a, const char *package, const char *option)
{
	char self[PATH_MAX] = "";
	const char *chosen = getenv("GODWIT_PYTHON"), *python = chosen && chosen[0] ? chosen : "python3";
	const char *first[] = {python, "-B", "-c", start_module, a->cmd->verb, package, self, option}, **argv;
	const size_t n = sizeof first / sizeof first[0];
	int err;

	if (readlink("/proc/self/exe", self, sizeof self - 1) < 0)
		return gw_diag_set(&a->why, GW_EIO,
				   "cannot read /proc/self/exe: %s; this command needs /proc to be mounted",
				   strerror(errno));
	argv = calloc(n + a->count + 1, sizeof *argv);
	if (!argv)
		return GW_ENOMEM;
	memcpy(argv, first, sizeof first);
	memcpy(argv + n, a->pos, a->count * sizeof *argv);
	(void)execvp(python, (char *const *)argv);
	err = gw_diag_set(&a->why, GW_EIO,
			  "cannot run %s: %s; set GODWIT_PYTHON to a Python that has the package godwit", python,
			  strerror(errno));
	free(argv);
	return err;
}
