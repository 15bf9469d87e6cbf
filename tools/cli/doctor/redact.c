#include "tools/cli/doctor/redact.h"

#include <ctype.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "trust/name.h"

#define LEFT_OUT "(left out)"
#define DIGITS "0123456789"
#define LOWER "abcdefghijklmnopqrstuvwxyz"

/* Keys whose values are names or addresses, by the grammar of trust/name.h. */
static const char names[] =
	"name host region island policy relay run from release adapter engine address listen control "
	"bulk join source control_region bulk_region control_any bulk_any";
/* Events whose error can quote the configuration, a secret file or a server. */
static const char quoting[] = "start_failed config_refused release_key_lost mirror_unreadable mirror_behind "
			      "checkpoint_unknown island_ejected "
			      "token_unreadable";

static const struct event {
	const char *name, *keys, *text;
} events[] = {
#define GW_LOG_GROUP(title)
#define GW_LOG_EVENT(name, level, rate, keys, text, help) {#name, keys, text},
#include "base/log.def"
};

static int is_among(const char *word, const char *list)
{
	for (size_t n; (n = strcspn(list, " ")) != 0; list += n + (list[n] != 0))
		if (n == strlen(word) && !memcmp(list, word, n))
			return 1;
	return 0;
}

static int are_names(const char *text)
{
	for (size_t n; (n = strcspn(text += strspn(text, ", "), ", ")) != 0; text += n)
		if (!gw_name_ok(text, n, 39) && !gw_address_ok(text, n)) /* a key takes 40 characters at least */
			return 0;
	return 1;
}

/* Short runs of small letters or digits between punctuation, as in a tensor's name; "bf16" too. No login, no query. */
static int is_plain(const char *word)
{
	if (strstr(word, "//") || strlen(word) > 90)
		return 0;
	while (*(word += strspn(word, ".,:;_-/()'`"))) {
		size_t capital = isupper((unsigned char)*word) != 0, letters = capital + strspn(word + capital, LOWER);
		size_t digits = strspn(word + letters, DIGITS);

		word += letters + digits;
		if (!(letters + digits) || isalnum((unsigned char)*word) || letters + digits > 15 ||
		    (letters && digits && letters + digits > 5))
			return 0;
	}
	return 1;
}

static void redact_text(json_t *string)
{
	char text[1024], out[sizeof text + 1] = "", *end = out, *save = NULL;

	(void)snprintf(text, sizeof text, "%s", json_string_value(string));
	for (char *word = strtok_r(text, " ", &save); word; word = strtok_r(NULL, " ", &save))
		end = stpcpy(stpcpy(end, end == out ? "" : " "), is_plain(word) ? word : "*");
	if (json_string_set(string, out))
		abort(); /* rather than leave it as it was */
}

static void redact_under(const char *key, json_t *v)
{
	if (json_is_string(v) && !(is_among(key, names) && are_names(json_string_value(v))))
		redact_text(v);
	for (size_t i = 0; i < json_array_size(v); i++)
		redact_under(key, json_array_get(v, i));
	for (void *at = json_object_iter(v); at; at = json_object_iter_next(v, at))
		redact_under(json_object_iter_key(at), json_object_iter_value(at));
}

void redact_json(json_t *doc)
{
	redact_under("", doc);
}

/* --- the configuration --- */

static json_t *setting(const struct gw_config_key *k, const char *value)
{
	const char *server = strstr(value, "://");

	if (k->choices || !strcmp(value, k->def) ||
	    (k->type == GW_TYPE_PATH ? !access(value, F_OK) : is_among(k->name, names) && are_names(value)))
		return json_clean(value);
	if (k == &gw_config_keys[GW_CONFIG_KEY_network_mirror] && server) /* one with a login is never loaded */
		return json_stringn(value, (size_t)(server + 3 - value) + strcspn(server + 3, "/"));
	return json_string(LEFT_OUT);
}

json_t *redact_config(const struct gw_config *c)
{
	json_t *doc = settings_json(c);
	char buf[32];

	for (const struct gw_config_key *k = gw_config_keys; k < gw_config_keys + GW_CONFIG_KEYS; k++) {
		json_t *section = json_object_get(doc, k->section);

		if (gw_config_is_text(k) && json_object_set_new(section, k->name, setting(k, gw_config_get(buf, c, k))))
			json_object_del(section, k->name);
	}
	return doc;
}

/* --- the log --- */

/* The pairs of a line of text; quoted values are spelled as in JSON. */
static json_t *pairs_of(const char *line)
{
	json_t *pairs = json_object();

	while ((line = strchr(line, ' ')) != NULL) {
		const char *key = ++line;
		size_t n = strspn(key, LOWER DIGITS "_");
		json_error_t read = {0};

		if (key[n] != '=')
			continue;
		line += n + 1;
		if (json_object_setn_new(pairs, key, n,
					 *line == '"'
						 ? json_loads(line, JSON_DECODE_ANY | JSON_DISABLE_EOF_CHECK, &read)
						 : json_stringn(line, strcspn(line, " \n"))))
			break;
		line += read.position;
	}
	return pairs;
}

static json_t *declared(const struct event *e, json_t *pairs)
{
	json_t *out = json_pack("{s:s, s:n}", "event", e->name, "message");

	for (void *at = json_object_iter(pairs); at; at = json_object_iter_next(pairs, at)) {
		const char *key = json_object_iter_key(at);
		json_t *v = json_object_iter_value(at);

		if (is_among(key, e->keys) && json_is_string(v))
			json_object_set_new(out, key,
					    is_among(e->name, quoting) || is_among(key, "answer key")
						    ? json_string(LEFT_OUT)
						    : json_incref(v));
		else if (!strcmp(key, "time_ns") && json_is_integer(v))
			json_object_set(out, key, v);
	}
	redact_json(out);
	json_object_set_new(out, "message", json_string(e->text));
	return out;
}

json_t *redact_log_line(const char *line)
{
	const char *object = strstr(line, "{\"time_ns\":");
	json_t *pairs = object ? json_loads(object, 0, NULL) : pairs_of(line), *out = NULL;
	const char *name = json_string_value(json_object_get(pairs, "event"));
	double stamp_s = strtod(line, NULL); /* of journalctl -o short-unix */

	if (!object && stamp_s > 1e9 && stamp_s < 9e9)
		json_object_set_new(pairs, "time_ns", json_integer((json_int_t)(stamp_s * 1e6) * 1000));
	for (size_t i = 0; name && !out && i < sizeof events / sizeof events[0]; i++)
		if (!strcmp(events[i].name, name))
			out = declared(&events[i], pairs);
	json_decref(pairs);
	return out;
}
