/* `godwit serve`: opens the gate, waits for the checkpoint, and keeps an engine running behind the gate. */
#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/file.h>
#include <unistd.h>

#include "io/os/clock.h"
#include "io/os/stream.h"
#include "lib/godwit.h"
#include "tools/cli/doctor/settings.h"
#include "tools/cli/host/engine.h"
#include "tools/cli/host/host.h"
#include "tools/cli/status/follow.h"

#define SECOND_NS 1000000000ull
/* A daemon repeats the notice of an engine for ten seconds after that engine has gone. */
#define OLD_NOTICE_NS (12 * SECOND_NS)
/* An engine that has served for this long is not counted as failing over and over. */
#define STABLE_NS (600 * SECOND_NS)

enum { POLL_MS = 200, ANSWER_MS = 2000, FIRST_GATE_PORT = 8100, ENGINE_PORTS = 10000, RESTARTS_MAX = 5 };

static const struct opt opts[] = {
	{"gate", "ADDRESS", "address of the gate (default: the last one used, or a free port from 127.0.0.1:8100)"},
	{"name", "NAME", "host of godwit up to serve on (default: the only serving one)"},
	CONTROL_OPTION_RUN,
	{NULL, NULL, NULL},
};

struct serve {
	struct args *a;
	struct engine engine;
	struct gw_config cfg;	    /* of the running daemon */
	char gate[64], address[64]; /* of this engine's gate, and of the engine */
	int lock;
};

static volatile sig_atomic_t ending;

static void on_signal(int signo)
{
	ending = signo;
}

/* --- the gate --- */

static int ask_settings(struct serve *s, const char *run, char file[PATH_MAX])
{
	struct control c;
	int err = control_open(&c, run, &s->a->why);

	if (err)
		return err;
	err = settings_ask(&c, 0, &s->cfg, file, &s->a->why);
	control_close(&c);
	return err;
}

/* Writes where the engine's own options make it listen. Returns 0 if they leave the port open. */
static int named_address(const struct serve *s, char out[PATH_MAX], unsigned fallback_port)
{
	const char *host = engine_option(&s->engine, "--host"), *port = engine_option(&s->engine, "--port"),
		   *uds = engine_option(&s->engine, "--uds");
	char configured[GW_CONFIG_TEXT_MAX];
	int v6;

	if (!host && port_of(s->cfg.gate_engine) && !strchr(s->cfg.gate_engine, ','))
		host = host_of(configured, s->cfg.gate_engine);
	host = !host || !strcmp(host, "0.0.0.0") ? "127.0.0.1" : !strcmp(host, "::") ? "::1" : host;
	v6 = strchr(host, ':') && host[0] != '[';
	if (uds)
		(void)snprintf(out, PATH_MAX, "unix:%s", uds);
	else
		(void)snprintf(out, PATH_MAX, "%s%s%s:%lu", v6 ? "[" : "", host, v6 ? "]" : "",
			       port ? strtoul(port, NULL, 10) : fallback_port);
	return uds || port;
}

static int set_listen(struct serve *s, struct host *h, unsigned engine_port)
{
	const char *gate = arg_value(s->a, "gate");
	unsigned port = 0;
	int err;

	if (gate)
		return HOST_SET(h, gate_listen, "%s%s", gate[strspn(gate, "0123456789")] ? "" : "127.0.0.1:", gate);
	if (h->cfg.gate_listen[0])
		return 0;
	err = ports_choose(h, FIRST_GATE_PORT, 1, 1, &port);
	if (!err && port == engine_port)
		err = ports_choose(h, port + 1, 1, 1, &port);
	return err ? err : HOST_SET(h, gate_listen, "127.0.0.1:%u", port);
}

/* The engine binds its port only much later. Deriving it from the gate's, which the daemon holds, keeps two engines
 * apart. */
static int set_gate(struct serve *s, struct host *h)
{
	unsigned port = port_of(h->cfg.gate_engine);
	char address[PATH_MAX];
	const int named = named_address(s, address, 0),
		  is_unix = !strncmp(h->cfg.gate_engine, "unix:", strlen("unix:"));
	int err = HOST_SET(h, gate_kind, "%s", s->a->pos[0]);

	if (!err)
		err = set_listen(s, h, port_of(address));
	if (err || (is_unix && !named))
		return err;
	if (!named && !(port && port_is_free(port)))
		err = ports_choose(h, ENGINE_PORTS + port_of(h->cfg.gate_listen) % ENGINE_PORTS, 100, 1, &port);
	(void)named_address(s, address, port);
	return err ? err : HOST_SET(h, gate_engine, "%s", address);
}

/* One command at a time serves behind each gate. */
static int take_gate(struct serve *s, uint32_t number)
{
	char name[32], path[PATH_MAX];

	(void)snprintf(name, sizeof name, "serve-%u.lock", number);
	s->lock = open(host_path(path, s->cfg.host_run, name), O_RDWR | O_CREAT | O_CLOEXEC, 0600);
	/* An engine's user may not be able to write there. Its port then keeps a second engine out. */
	if (s->lock < 0 || !flock(s->lock, LOCK_EX | LOCK_NB) || errno != EWOULDBLOCK)
		return 0;
	(void)close(s->lock);
	s->lock = -1;
	return gw_diag_set(&s->a->why, GW_EEXIST,
			   "`godwit serve` already runs on %s; for another engine, add a host with `godwit up --join "
			   "FILE --name NAME`",
			   s->cfg.host_name);
}

/* Changes the configuration only if `godwit up` keeps this daemon and it has at most one gate. */
static int open_gate(struct serve *s, const char *file)
{
	const char *slash = strrchr(file, '/');
	char name[GW_HOME_NAME + 8];
	struct host h;
	int err, started;

	(void)snprintf(name, sizeof name, "%s", slash ? slash + 1 : "");
	if (strrchr(name, '.'))
		*strrchr(name, '.') = 0;
	err = host_open(&h, s->a, name);
	host_close(&h);
	if (strcmp(h.config, file) != 0 || !file[0] || strchr(s->cfg.gate_listen, ',')) {
		s->a->why.text[0] = 0;
		return arg_value(s->a, "gate") ? gw_diag_set(&s->a->why, GW_EINVAL,
							     "--gate cannot change this daemon; set gate.listen in %s",
							     file[0] ? file : GW_CONFIG_FILE)
					       : 0;
	}
	if (!err)
		err = take_gate(s, 0);
	if (err)
		return err;
	err = host_open_locked(&h, s->a, name);
	s->cfg = h.cfg;
	if (!err)
		err = set_gate(s, &h);
	if (!err)
		err = daemon_apply(&h, NULL, &started);
	s->cfg = h.cfg;
	host_close(&h);
	return err;
}

/* vLLM would share a port with another vLLM of the same user, and the gate would then reach either. */
static int check_port(struct serve *s)
{
	if (port_of(s->address) && !port_is_free(port_of(s->address)))
		return gw_diag_set(&s->a->why, GW_EEXIST,
				   "another program listens at the engine's port %u; stop it, or give another --port",
				   port_of(s->address));
	return 0;
}

/* Takes the gate whose engine has the port of the engine's options, or else the first one that is free. */
static int choose_gate(struct serve *s, const char *file)
{
	struct gw_config_gates gates;
	char wanted[PATH_MAX];
	const int named = named_address(s, wanted, 0);
	int err = gw_config_gates(&gates, &s->cfg, &s->a->why), found = 0;

	if (!err && (!gates.n || strcmp(s->cfg.gate_kind, s->a->pos[0]) != 0))
		err = gw_diag_set(&s->a->why, GW_ECONFIG,
				  "the daemon has no gate for %s; set gate.listen, gate.engine and gate.kind in %s, "
				  "and restart it",
				  s->a->pos[0], file[0] ? file : GW_CONFIG_FILE);
	if (err)
		return err;
	for (uint32_t i = 0; !found && i < gates.n; i++) {
		if (named && strcmp(wanted, gates.engine[i]) != 0 &&
		    (!port_of(wanted) || port_of(wanted) != port_of(gates.engine[i])))
			continue;
		s->a->why.text[0] = 0;
		err = s->lock < 0 ? take_gate(s, i) : 0;
		found = !err;
		memcpy(s->gate, gates.listen[i], sizeof s->gate);
		memcpy(s->address, gates.engine[i], sizeof s->address);
	}
	if (!found)
		return err ? err
			   : gw_diag_set(&s->a->why, GW_ECONFIG, "the engine would listen at %s, but gate.engine is %s",
					 wanted, s->cfg.gate_engine);
	return check_port(s);
}

static int find_daemon(struct serve *s, char file[PATH_MAX])
{
	const char *name = arg_value(s->a, "name");
	char run[PATH_MAX] = "";
	struct gw_home_hosts hosts;
	struct host h;
	int err = 0;

	if (name) {
		err = host_open(&h, s->a, name);
		if (!err && (host_is_new(&h) || daemon_pid(h.cfg.host_run) < 0))
			err = gw_diag_set(&s->a->why, GW_EUNREACH,
					  "no host %s runs here; start it with `godwit up --name %s`", name, name);
		(void)snprintf(run, sizeof run, "%s", h.cfg.host_run);
		host_close(&h);
	}
	gw_home_list(GW_HOME_SERVING, &hosts);
	if (!name && !arg_value(s->a, "run") && !getenv("GODWIT_RUN") && hosts.n)
		return host_ambiguous(s->a, &hosts, "choose one with --name");
	if (!err)
		err = ask_settings(s, name ? run : arg_value(s->a, "run"), file);
	if (!err && !s->cfg.serve_policy[0])
		err = gw_diag_set(&s->a->why, GW_ECONFIG,
				  "the host %s serves no policy; run `godwit up --join FILE` first, or choose a "
				  "serving host with --name",
				  s->cfg.host_name);
	return err;
}

/* --- the engine --- */

/* Says so once each time that the daemon goes away. */
static int note_daemon(int is_there, int *is_gone)
{
	if (!is_there && !*is_gone) {
		progress_end();
		(void)fprintf(stderr, "godwit: the daemon has stopped, so the gate is closed; waiting until `godwit "
				      "up` starts it again\n");
	}
	*is_gone = !is_there;
	return is_there;
}

static void await_checkpoint(const struct serve *s, char path[PATH_MAX])
{
	int is_gone = 0;

	(void)snprintf(path, PATH_MAX, "%s/checkpoints/%s/CURRENT", s->cfg.host_state, s->cfg.serve_policy);
	if (access(path, F_OK) && s->cfg.serve_checkpoint[0])
		(void)snprintf(path, PATH_MAX, "%s", s->cfg.serve_checkpoint);
	if (!access(path, F_OK))
		return;
	(void)fprintf(stderr, "godwit: waiting for the first version of %s from the trainer\n", s->cfg.serve_policy);
	while (!ending && access(path, F_OK) && errno == ENOENT) {
		if (note_daemon(daemon_pid(s->cfg.host_run) >= 0, &is_gone))
			follow_draw(s->cfg.host_run);
		(void)poll(NULL, 0, POLL_MS);
	}
	progress_end();
}

static int gate_answers(const struct serve *s, const char *path)
{
	char request[128];
	const int n =
		snprintf(request, sizeof request, "GET %s HTTP/1.1\r\nHost: gate\r\nConnection: close\r\n\r\n", path);
	struct gw_stream_address at;
	struct pollfd p = {.events = POLLOUT};
	char reply[16] = "";

	if (gw_stream_address_of(&at, s->gate, NULL) || gw_stream_connect(&p.fd, &at))
		return 0;
	if (poll(&p, 1, ANSWER_MS) == 1 && write(p.fd, request, (size_t)n) > 0) {
		p.events = POLLIN;
		if (poll(&p, 1, ANSWER_MS) == 1 && read(p.fd, reply, sizeof reply - 1) < 0)
			reply[0] = 0;
	}
	(void)close(p.fd);
	return !strncmp(reply, "HTTP/1.1 2", strlen("HTTP/1.1 2"));
}

struct watch {
	uint64_t began_ns;
	int attached, announced, daemon_gone;
	char stopped[512]; /* why the engine has to be restarted */
};

/* A daemon keeps one notice for all of its engines, so the notice tells about this engine only if that is the only one.
 */
static void look(struct serve *s, struct watch *w)
{
	struct gw_msg m = {.type = GW_MSG_ctl_status}, answer;
	const struct gw_m_ctl_engine *e = &answer.u.ctl_engine;
	struct gw_diag ignored = {""};
	struct control c;

	if (!note_daemon(!control_open(&c, s->cfg.host_run, &ignored), &w->daemon_gone)) {
		w->announced = 0;
		return;
	}
	if (!control_ask(&c, &m, GW_MSG_ctl_engine, ANSWER_MS, &answer, &ignored)) {
		w->attached |= e->served != GW_VERSION_NONE && e->ranks && !strchr(s->cfg.gate_listen, ',');
		if (e->notice_kind == GODWIT_NOTICE_STOPPED && !strchr(s->cfg.gate_listen, ',') &&
		    gw_clock_mono_ns() - w->began_ns > OLD_NOTICE_NS)
			(void)snprintf(w->stopped, sizeof w->stopped, "%.*s", (int)e->notice.n, e->notice.p);
		/* An engine attaches before its HTTP server is up. */
		if (!w->announced && gate_answers(s, "/readyz") && gate_answers(s, "/health")) {
			w->announced = w->attached = 1;
			(void)printf("godwit: serving %s at %s%s\n", s->cfg.serve_policy,
				     port_of(s->gate) ? "http://" : "", s->gate);
			(void)fflush(stdout);
		}
	}
	control_close(&c);
}

/* Runs the engine once. Returns 1 if it is to be started again. An engine that ends before it has ever attached has
 * wrong arguments or too little memory, and another start would not help. */
static int run_once(struct serve *s, struct watch *w, int has_served)
{
	int status = 0;

	while (!ending && !w->stopped[0] && !engine_has_ended(&s->engine, &status)) {
		look(s, w);
		(void)poll(NULL, 0, w->announced ? 5 * POLL_MS : POLL_MS);
	}
	if (w->stopped[0])
		(void)fprintf(stderr, "godwit: %s has to be restarted: %s\n", s->a->pos[0], w->stopped);
	else if (!ending)
		(void)fprintf(stderr, "godwit: %s has ended with status %d\n", s->a->pos[0], status);
	engine_stop(&s->engine);
	s->a->exit_code = status;
	return !ending && (w->stopped[0] || w->attached || has_served);
}

static int supervise(struct serve *s)
{
	int has_served = 0;

	for (int restarts = 0; !ending; restarts++) {
		struct watch w = {.began_ns = gw_clock_mono_ns()};
		int err = has_served ? 0 : check_port(s);

		if (!err)
			err = engine_start(&s->engine);
		if (err || !run_once(s, &w, has_served))
			return err || ending
				       ? err
				       : gw_diag_set(&s->a->why, GW_ESTATE,
						     "the engine ended before it served; its own output says why");
		has_served |= w.attached;
		if (w.announced && gw_clock_mono_ns() - w.began_ns > STABLE_NS)
			restarts = 0;
		if (restarts == RESTARTS_MAX)
			return gw_diag_set(&s->a->why, GW_ESTATE, "the engine has failed %d times in a row",
					   restarts + 1);
		(void)fprintf(stderr, "godwit: starting %s again\n", s->a->pos[0]);
		for (int waited = 0; !ending && waited < restarts * 1000; waited += POLL_MS)
			(void)poll(NULL, 0, POLL_MS);
	}
	return 0;
}

static int serve(struct serve *s)
{
	static const int signals[] = {SIGINT, SIGTERM, SIGHUP};
	struct sigaction catch = {.sa_handler = on_signal}, old;
	const char *host = engine_option(&s->engine, "--host");
	char file[PATH_MAX] = "", checkpoint[PATH_MAX];
	int err = find_daemon(s, file);

	if (!err)
		err = open_gate(s, file);
	if (!err)
		err = choose_gate(s, file);
	if (err)
		return err;
	if (host && !is_loopback(host) && strcmp(host, "::1") != 0)
		(void)fprintf(stderr,
			      "godwit: requests that go to --host %s bypass the gate and its version checks; use "
			      "--gate to expose the gate instead\n",
			      host);
	if (port_of(s->gate) && !is_loopback(host_of(file, s->gate)))
		(void)fprintf(stderr,
			      "godwit: other machines can reach the gate at %s; --gate 127.0.0.1:PORT changes that\n",
			      s->gate);
	/* Under nohup, SIGHUP stays ignored. */
	for (size_t i = 0; i < sizeof signals / sizeof signals[0]; i++)
		if (signals[i] != SIGHUP || sigaction(SIGHUP, NULL, &old) || old.sa_handler != SIG_IGN)
			(void)sigaction(signals[i], &catch, NULL);
	await_checkpoint(s, checkpoint);
	err = engine_prepare(&s->engine, &s->cfg, checkpoint, s->address);
	if (!err && !ending) {
		(void)fprintf(stderr, "godwit: starting %s behind the gate at %s\n", s->a->pos[0], s->gate);
		err = supervise(s);
	}
	if (ending)
		s->a->exit_code = ending == SIGINT ? gw_err_exit_code(GW_EINTR) : 0;
	else if (err)
		s->a->exit_code = 1;
	return err;
}

static int run(struct args *a)
{
	struct serve s = {.a = a, .lock = -1};
	int err = engine_open(&s.engine, a);

	if (!err)
		err = serve(&s);
	engine_close(&s.engine);
	if (s.lock >= 0)
		(void)close(s.lock);
	return err;
}

const struct cmd cmd_serve = {"serve",
			      "vllm|sglang [ARGUMENT…]",
			      "run an inference engine behind the gate, on the mesh's newest version",
			      1,
			      CMD_PASSES_ON,
			      opts,
			      run};
