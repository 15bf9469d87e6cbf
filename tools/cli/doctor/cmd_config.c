/* `godwit config check`, `show` and `reload`. */
#include <stdlib.h>
#include <string.h>

#include "tools/cli/doctor/settings.h"
#include "tools/cli/host/host.h"

enum { ANSWER_MS = 5000, RELOAD_MS = 60000 };

const char *settings_run(const struct args *a, const struct gw_config *file)
{
	const char *env = getenv("GODWIT_RUN");

	return arg_value(a, "run") ? arg_value(a, "run") : env && env[0] ? env : file->host_run;
}

int settings_ask(struct control *c, int reload, struct gw_config *out, char file[PATH_MAX], struct gw_diag *why)
{
	struct gw_msg m = {.type = GW_MSG_ctl_config, .u.ctl_config.reload = reload != 0}, answer;
	const struct gw_text *t = &answer.u.ctl_config_text.text;
	int err = control_ask(c, &m, GW_MSG_ctl_config_text, reload ? RELOAD_MS : ANSWER_MS, &answer, why);
	const char *end;

	if (err)
		return err;
	end = t->n ? memchr(t->p, '\n', t->n) : NULL;
	if (!end || t->p[0] != '#')
		return GW_EMALFORMED;
	(void)snprintf(file, PATH_MAX, "%.*s", (int)(end - t->p - 1), t->p + 1);
	return out ? gw_config_parse(out, end, t->n - (size_t)(end - t->p), "the daemon's configuration", why) : 0;
}

static json_t *value_json(const struct gw_config *c, const struct gw_config_key *k)
{
	const char *field = (const char *)c + k->offset;
	uint64_t v;

	if (gw_config_is_text(k))
		return json_clean(field);
	memcpy(&v, field, sizeof v);
	return k->type == GW_TYPE_FLAG	     ? json_boolean(v)
	       : k->type == GW_TYPE_DURATION ? json_real((double)v / 1e9)
					     : json_u64(v);
}

json_t *settings_json(const struct gw_config *c)
{
	json_t *doc = json_object();

	for (const struct gw_config_key *k = gw_config_keys; k < gw_config_keys + GW_CONFIG_KEYS; k++) {
		json_t *section;
		char name[64];

		if (!json_object_get(doc, k->section))
			json_object_set_new(doc, k->section, json_object());
		section = json_object_get(doc, k->section);
		(void)snprintf(name, sizeof name, "%s%s", k->name, k->type == GW_TYPE_DURATION ? "_s" : "");
		if (k->type != GW_TYPE_COSTS)
			json_object_set_new(section, name, value_json(c, k));
		for (uint32_t i = 0; k->type == GW_TYPE_COSTS && i < c->cost_count; i++)
			json_object_set_new(section, c->costs[i].region, json_u64(c->costs[i].cost));
	}
	return doc;
}

static const char *file_of(const struct args *a)
{
	return a->count ? a->pos[0] : default_config(a->fs, NULL);
}

static int ask(struct args *a, int reload, struct gw_config *out)
{
	struct control c;
	char file[PATH_MAX];
	int err = control_open(&c, arg_value(a, "run"), &a->why);

	if (err)
		return err;
	err = settings_ask(&c, reload, out, file, &a->why);
	control_close(&c);
	return err;
}

static int run_check(struct args *a)
{
	const char *file = file_of(a);
	struct gw_config c;
	int err = gw_config_load(&c, a->fs, file, &a->why), unsaid = 0, warned = 0;

	if (!err && settings_check_start(a, file, &c, &warned))
		err = gw_diag_wrap(&a->why, GW_ECONFIG, "%s", file ? file : "the defaults");
	if (arg_flag(a, "json"))
		unsaid = print_json(json_pack("{s:o?, s:b, s:o?}", "file", file ? json_clean(file) : NULL, "good", !err,
					      "error", err ? json_clean(a->why.text) : NULL),
				    &a->why);
	else if (!err)
		(void)printf("%s: good%s\n", file ? file : "no configuration file, so the defaults apply",
			     warned ? " for another host, but godwitd cannot start with it here" : "");
	return err ? GW_ECONFIG : unsaid;
}

static int print_config(const struct gw_config *c)
{
	struct gw_wr w;
	int err;

	gw_wr_init(&w, GW_CONFIG_FILE_MAX);
	err = gw_config_write(c, &w);
	if (!err && fwrite(w.p, 1, w.n, stdout) != w.n)
		err = GW_EIO;
	gw_wr_free(&w);
	return err;
}

static int run_show(struct args *a)
{
	int running = arg_flag(a, "running") || arg_value(a, "run"), err;
	struct gw_config c;

	if (running && a->count)
		return gw_diag_set(&a->why, GW_EINVAL, "FILE cannot be combined with --running or --run");
	err = running ? ask(a, 0, &c) : gw_config_load(&c, a->fs, file_of(a), &a->why);
	return err ? err : arg_flag(a, "json") ? print_json(settings_json(&c), &a->why) : print_config(&c);
}

static int run_reload(struct args *a)
{
	int err = ask(a, 1, NULL);

	if (!err)
		(void)printf("configuration reloaded\n");
	return err == GW_ECONFIG ? gw_diag_wrap(&a->why, err, "the configuration was not reloaded") : err;
}

static const struct opt check_opts[] = {
	{"other-host", NULL, "the file is for another host: only warn about addresses and files that this one lacks"},
	{"json", NULL, "print the result as JSON"},
	CONTROL_OPTION_NAME,
	{NULL, NULL, NULL},
};
static const struct opt reload_opts[] = {CONTROL_OPTION_RUN, {NULL, NULL, NULL}};
static const struct opt show_opts[] = {
	{"running", NULL, "show the running daemon's configuration instead of a file (implied by --run)"},
	{"json", NULL, "print the result as JSON"},
	CONTROL_OPTION_RUN,
	{NULL, NULL, NULL},
};

const struct cmd cmd_config_check = {
	"config check", "[FILE]", "check a configuration file for errors", 0, 1, check_opts, run_check,
};
const struct cmd cmd_config_show = {
	"config show", "[FILE]", "show the effective configuration of a file or of the running daemon", 0, 1,
	show_opts,     run_show,
};
const struct cmd cmd_config_reload = {
	"config reload", "",	     "make the daemon reload its configuration; either all changes apply or none", 0, 0,
	reload_opts,	 run_reload,
};
