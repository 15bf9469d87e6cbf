/* `godwit up --base`, and what `up` says about a serving host's base and disk. */
#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/publish.h"
#include "io/os/clock.h"
#include "tools/cli/host/host.h"
#include "weights/checkpoint.h"

#define MS_NS 1000000ull
/* A host that has just joined has the head after the first, and the manifests after the second. */
#define HEAD_NS (300 * MS_NS)
#define MANIFESTS_NS (3000 * MS_NS)

enum { POLL_MS = 20, ANSWER_MS = 2000, CONFIG_PATH_MAX = 160, NOT_RUN = 127 };

/* It prints the directory, or else the reason. The current directory might hide the package. */
static const char resolve_base[] =
	"import os, sys\n"
	"sys.path[:] = filter(None, sys.path)\n"
	"answer = os.fdopen(os.dup(1), 'w', errors='surrogateescape')\n"
	"os.dup2(2, 1)\n"
	"try:\n"
	"    from godwit.hub import resolve\n"
	"    print(resolve(sys.argv[1]), end='', file=answer, flush=True)\n"
	"except KeyboardInterrupt:\n"
	"    sys.exit(130)\n"
	"except Exception as error:\n"
	"    hint = '; set GODWIT_PYTHON to a Python that has it' if isinstance(error, ImportError) else ''\n"
	"    print(f'{error}{hint}', end='', file=answer, flush=True)\n"
	"    sys.exit(1)\n";

static int ask_python(struct args *a, const char *given, char out[PATH_MAX])
{
	const char *chosen = getenv("GODWIT_PYTHON"), *python = chosen && chosen[0] ? chosen : "python3";
	int ends[2], status = 0;
	size_t n = 0;
	ssize_t got;
	pid_t pid;

	if (pipe2(ends, O_CLOEXEC))
		return gw_diag_set(&a->why, GW_EIO, "cannot start a process: %s", strerror(errno));
	(void)fflush(NULL);
	pid = fork();
	if (!pid) {
		if (dup2(ends[1], STDOUT_FILENO) >= 0)
			(void)execlp(python, python, "-B", "-c", resolve_base, given, (char *)NULL);
		_exit(NOT_RUN);
	}
	(void)close(ends[1]);
	while ((got = read(ends[0], out + n, PATH_MAX - 1 - n)) > 0)
		n += (size_t)got;
	out[n] = 0;
	(void)close(ends[0]);
	if (pid > 0 && waitpid(pid, &status, 0) == pid && !status)
		return 0;
	if (n)
		return gw_diag_set(&a->why, GW_ENOENT, "--base: %s", out);
	return gw_diag_set(&a->why, GW_ENOENT,
			   "--base %s: not a checkpoint directory, and %s, which looks for Hugging Face models, %s",
			   given, python,
			   WIFEXITED(status) && WEXITSTATUS(status) == NOT_RUN ? "cannot be run; set GODWIT_PYTHON"
									       : "has failed");
}

int base_resolve(struct args *a, char path[PATH_MAX])
{
	const char *given = arg_value(a, "base");
	char found[PATH_MAX], snapshots[PATH_MAX];
	struct gw_checkpoint *c;
	int err = 0;

	path[0] = 0;
	if (!given || !given[0])
		return 0;
	/* A name, or a model's directory in the cache. */
	if ((given[0] != '/' && given[0] != '.' && access(given, F_OK)) ||
	    !access(host_path(snapshots, given, "snapshots"), F_OK)) {
		err = ask_python(a, given, found);
		given = found;
	}
	if (!err && !realpath(given, path))
		err = gw_diag_set(&a->why, GW_ENOENT, "--base %s: %s", given, strerror(errno));
	if (err)
		return err;
	err = gw_checkpoint_open_model(&c, a->fs, path, &a->why);
	if (err)
		return gw_diag_wrap(&a->why, err, "--base");
	gw_checkpoint_close(c);
	return 0;
}

int base_configure(struct host *h, const char *path)
{
	char link[PATH_MAX];
	int err;

	if (!arg_value(h->a, "base"))
		return 0;
	if (h->cfg.publish_policy[0])
		return gw_diag_set(&h->a->why, GW_EINVAL, "--base is for a serving host, but %s is a trainer's host",
				   h->name);
	if (strlen(path) <= CONFIG_PATH_MAX)
		return HOST_SET(h, serve_checkpoint, "%s", path);
	err = host_make_state(h);
	if (!err)
		err = gw_publish_link(h->a->fs, path, host_path(link, h->dir, "base"), &h->a->why);
	return err ? err : HOST_SET(h, serve_checkpoint, "%s", link);
}

/* Fingerprinting a large model takes minutes, and the engine should load it meanwhile. */
static int is_worth_waiting(const struct base_status *s, uint64_t waited_ns)
{
	if (waited_ns >= MANIFESTS_NS)
		return 0;
	if (s->disk_refusal[0]) /* It may be from before the configuration was reloaded. */
		return waited_ns < HEAD_NS;
	if (!s->has_head)
		return waited_ns < HEAD_NS;
	if (!s->model_bytes)
		return 1;
	if (s->is_checking)
		return !s->path[0] || waited_ns < HEAD_NS || s->needed_bytes > s->allowance_bytes;
	return s->needed_bytes > s->allowance_bytes;
}

int base_await(struct host *h, struct base_status *out)
{
	const uint64_t began_ns = gw_clock_mono_ns();
	struct gw_diag ignored = {""};
	struct control c;

	*out = (struct base_status){0};
	if (!h->cfg.serve_policy[0] || control_open(&c, h->cfg.host_run, &ignored))
		return 0;
	while (!base_status_ask(&c, h->cfg.serve_policy, ANSWER_MS, out) &&
	       is_worth_waiting(out, gw_clock_mono_ns() - began_ns))
		(void)poll(NULL, 0, POLL_MS);
	control_close(&c);
	if (out->rejection[0])
		(void)fprintf(stderr, "Warning: " BASE_REJECTED "\n", out->rejection);
	if (!out->disk_refusal[0])
		return 0;
	return gw_diag_set(&h->a->why, GW_ENOSPACE, "%s is up, but fetches nothing until %s has more room: %s", h->name,
			   h->cfg.host_state, out->disk_refusal);
}
