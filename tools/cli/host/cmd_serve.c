/* `godwit serve`: finds the daemon and opens a gate for the engine. supervise.c keeps the engine running. */
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/file.h>
#include <unistd.h>

#include "io/os/sockets/seqpacket.h"
#include "tools/cli/doctor/settings.h"
#include "tools/cli/host/ending.h"
#include "tools/cli/host/supervise.h"

enum { FIRST_GATE_PORT = 8100, ENGINE_PORTS = 10000 };

static const struct opt opts[] = {
	{"gate", "ADDRESS", "address of the gate (default: the last one used, or a free port from 127.0.0.1:8100)"},
	{"name", "NAME", "host of godwit up to serve on (default: the only serving one)"},
	CONTROL_OPTION_SOCKETS,
	{NULL, NULL, NULL},
};

static int ask_settings(struct serve *s, const char *run, char file[PATH_MAX])
{
	struct gw_seq_peer daemon;
	struct control c;
	int err = control_open(&c, run, &s->a->why);

	if (err)
		return err;
	s->engine.daemon_user = gw_seq_peer(c.fd, &daemon) ? geteuid() : daemon.uid;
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
	if (!err)
		err = configure_gate_token(h);
	if (err || (is_unix && !named))
		return err;
	if (!named && !(port && port_is_free(port)))
		err = ports_choose(h, ENGINE_PORTS + port_of(h->cfg.gate_listen) % ENGINE_PORTS, 100, 1, &port);
	if (!err && !named && port == port_of(h->cfg.gate_listen))
		err = ports_choose(h, port + 100, 100, 1, &port);
	(void)named_address(s, address, port);
	return err ? err : HOST_SET(h, gate_engine, "%s", address);
}

/* A gate would take requests that nothing on this host can answer. */
static int remove_gate(struct host *h)
{
	const int err = HOST_SET(h, gate_listen, "%s", "");

	return err ? err : HOST_SET(h, gate_engine, "%s", "");
}

/* One command at a time serves behind each gate. */
static int take_gate(struct serve *s, uint32_t number)
{
	char name[32], path[PATH_MAX];

	(void)snprintf(name, sizeof name, SERVE_LOCK, number);
	s->lock = open(host_path(path, s->cfg.host_run, name), O_RDWR | O_CREAT | O_CLOEXEC, 0600);
	/* An engine's user may not be able to write there. Its port then keeps a second engine out. */
	if (s->lock < 0 || !flock(s->lock, LOCK_EX | LOCK_NB) || errno != EWOULDBLOCK) {
		(void)fcntl(s->lock, F_SETLK, &(struct flock){.l_type = F_RDLCK}); /* It tells others our process id. */
		return 0;
	}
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
	if (file[0] && !strcmp(h.config, file))
		memcpy(s->host, h.name, sizeof s->host);
	if (!s->host[0] || strchr(s->cfg.gate_listen, ',')) {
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
		err = s->engine.is_headless ? remove_gate(&h) : set_gate(s, &h);
	if (!err)
		err = daemon_apply(&h, NULL, &started);
	s->cfg = h.cfg;
	host_close(&h);
	return err;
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
		s->gate_index = i;
		memcpy(s->gate, gates.listen[i], sizeof s->gate);
		memcpy(s->address, gates.engine[i], sizeof s->address);
	}
	if (!found)
		return err ? err
			   : gw_diag_set(&s->a->why, GW_ECONFIG, "the engine would listen at %s, but gate.engine is %s",
					 wanted, s->cfg.gate_engine);
	return engine_check_port(&s->engine, s->address);
}

/* A daemon that this command cannot configure says where its engines listen, and a shared file of options gives way. */
static void keep_daemons_address(struct serve *s)
{
	json_t *options = s->engine.file_options;

	if ((!s->host[0] || strchr(s->cfg.gate_listen, ',')) &&
	    !json_object_del(options, "--host") + !json_object_del(options, "--port"))
		(void)fprintf(stderr, "godwit: the daemon's gate.engine takes the place of the host and port in %s\n",
			      engine_option(&s->engine, "--config"));
}

static int check_no_gate(struct serve *s, const char *file)
{
	if (s->cfg.gate_listen[0])
		return gw_diag_set(&s->a->why, GW_ECONFIG,
				   "only the engine's first node takes requests, but this daemon has a gate; remove "
				   "gate.listen and gate.engine from %s, and restart it",
				   file[0] ? file : GW_CONFIG_FILE);
	return s->lock < 0 ? take_gate(s, 0) : 0;
}

/* Returns the serving host that this command means if no daemon runs for it, as after an earlier SIGTERM. */
static const char *stopped_host(struct serve *s, struct gw_home_hosts *hosts)
{
	struct args quiet = {.fs = s->a->fs};
	const char *run = arg_value(s->a, "run") ? arg_value(s->a, "run") : getenv("GODWIT_RUN");
	unsigned kept = 0;
	struct host h;

	gw_home_list(GW_HOME_SERVING, hosts);
	if ((hosts->n && !run) || daemon_pid(run ? run : CONTROL_RUN_DEFAULT) >= 0)
		return NULL;
	gw_home_list(GW_HOME_CONFIGURED, hosts);
	for (unsigned i = 0; i < hosts->n; i++) {
		if (!host_open(&h, &quiet, hosts->name[i]) && h.cfg.serve_policy[0] && gw_home_is_here(h.name))
			memmove(hosts->name[kept++], hosts->name[i], sizeof hosts->name[0]);
		host_close(&h);
	}
	hosts->n = kept;
	return run ? chosen_host(s->a, hosts) : kept == 1 ? hosts->name[0] : NULL;
}

static int find_daemon(struct serve *s, char file[PATH_MAX])
{
	struct gw_home_hosts hosts;
	const char *name = arg_value(s->a, "name") ? arg_value(s->a, "name") : stopped_host(s, &hosts);
	char run[PATH_MAX] = "";
	struct host h;
	int err = 0, started;

	if (name) {
		err = host_open_locked(&h, s->a, name);
		if (!err && h.cfg.serve_policy[0] && daemon_pid(h.cfg.host_run) < 0)
			err = daemon_apply(&h, NULL, &started);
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

static int serve(struct serve *s)
{
	const char *host;
	char file[PATH_MAX] = "";
	int err;

	if (s->engine.is_headless && arg_value(s->a, "gate"))
		return gw_diag_set(&s->a->why, GW_EINVAL,
				   "leave out --gate, because only the engine's first node takes requests");
	err = find_daemon(s, file);
	if (!err)
		err = open_gate(s, file);
	if (!err)
		keep_daemons_address(s);
	if (!err)
		err = s->engine.is_headless ? check_no_gate(s, file) : choose_gate(s, file);
	if (err || s->engine.is_headless)
		return err ? err : supervise(s);
	host = engine_option(&s->engine, "--host");
	if (host && !is_loopback(host) && strcmp(host, "::1") != 0)
		(void)fprintf(stderr,
			      "godwit: the engine refuses other machines, even with --host %s; use --gate to expose "
			      "the gate instead\n",
			      host);
	if (s->cfg.gate_token_file[0])
		(void)fprintf(stderr, "godwit: clients of the gate must send the token in %s\n",
			      s->cfg.gate_token_file);
	else if (!s->cfg.gate_allow[0] && port_of(s->gate) && !is_loopback(host_of(file, s->gate)))
		(void)fprintf(stderr,
			      "godwit: the gate at %s refuses other machines; set gate.token_file or gate.allow\n",
			      s->gate);
	return supervise(s);
}

static int run(struct args *a)
{
	struct serve s = {.a = a, .lock = -1};
	int err;

	/* A signal must also end the command in order while it restarts its daemon, or is a container's first process.
	 */
	ending_catch();
	err = engine_open(&s.engine, a);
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
