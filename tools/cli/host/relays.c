/*
 * Relays for `godwit up`. A trainer's host that accepts no connections cannot admit its relay in the usual way. It
 * makes the relay's key itself, and puts that key, the root record and its own member record on a second line of the
 * relay's token (proto/PORTS.md, "Admitting a relay").
 */
#include <errno.h>
#include <sodium.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/publish.h"
#include "tools/cli/host/host.h"
#include "tools/cli/keys/records.h"
#include "trust/relay_kit.h"

extern const struct cmd cmd_mesh_invite;

static const char *file_of(char out[PATH_MAX], const struct host *h, const char *address, const char *suffix)
{
	char name[2 * GW_CONFIG_TEXT_MAX], host[GW_CONFIG_TEXT_MAX];

	(void)snprintf(name, sizeof name, "relay-%s-%u.%s", host_of(host, address), port_of(address), suffix);
	return host_path(out, h->secrets, name);
}

/* Copies the address of the list's next entry, and returns the rest of the list, or NULL at its end. */
static const char *next_address(const char *list, char out[GW_CONFIG_TEXT_MAX])
{
	list += strspn(list, ", ");
	(void)snprintf(out, GW_CONFIG_TEXT_MAX, "%.*s", (int)strcspn(list, ", ="), list);
	return list[0] ? list + strcspn(list, ", ") : NULL;
}

static int add_relay(struct host *h, const char *address, char list[PATH_MAX])
{
	char path[PATH_MAX], text[GW_Z85_CHARS];
	struct gw_key key;
	int err;

	if (!gw_address_ok(address, strlen(address)) || gw_config_is_wildcard(address))
		return gw_diag_set(&h->a->why, GW_EINVAL, "--via %s: expected the relay's HOST:PORT", address);
	if (!access(file_of(path, h, address, "key"), F_OK))
		err = record_secret_key(h->a, path, GW_KEY_HOST, &key);
	else if (!(err = gw_key_make(&key, GW_KEY_HOST, "relay", &h->a->why)))
		err = record_write_key(h->a, path, &key);
	if (!err)
		(void)snprintf(list + strlen(list), PATH_MAX - strlen(list), "%s%s=%s", list[0] ? "," : "", address,
			       gw_z85_encode(text, key.curve_pk));
	gw_key_wipe(&key);
	return err;
}

int relays_configure(struct host *h)
{
	const char *rest = arg_value(h->a, "via");
	char address[GW_CONFIG_TEXT_MAX], list[PATH_MAX] = "";
	int err = 0;

	if (!rest)
		return 0;
	while (!err && (rest = next_address(rest, address)))
		err = add_relay(h, address, list);
	return err ? err : HOST_SET(h, network_bootstrap, "%s", list);
}

int relays_are_used(const struct host *h)
{
	char address[GW_CONFIG_TEXT_MAX], path[PATH_MAX];

	return next_address(h->cfg.network_bootstrap, address) && !access(file_of(path, h, address, "key"), F_OK);
}

static int append_kit(struct host *h, const char *address, struct gw_wr *text)
{
	char paths[GW_RELAY_KIT_PARTS][PATH_MAX], name[32];
	uint8_t *bytes[GW_RELAY_KIT_PARTS] = {0};
	struct gw_relay_kit kit = {0};
	struct gw_root root;
	int err = record_newest_root(h->a, h->keys, &root);

	(void)snprintf(name, sizeof name, "root.v%llu", err ? 0 : (unsigned long long)root.version);
	(void)file_of(paths[GW_RELAY_KIT_KEY], h, address, "key");
	(void)host_path(paths[GW_RELAY_KIT_ROOT], h->keys, name);
	(void)snprintf(paths[GW_RELAY_KIT_MEMBER], PATH_MAX, "%s", host_certificate(h, (char[PATH_MAX]){0}));
	for (int i = 0; !err && i < GW_RELAY_KIT_PARTS; i++) {
		err = record_read(h->a, paths[i], UINT16_MAX, &bytes[i], &kit.parts[i].n);
		kit.parts[i].p = bytes[i];
	}
	if (!err)
		err = gw_relay_kit_format(&kit, text);
	for (int i = 0; i < GW_RELAY_KIT_PARTS; i++) {
		if (bytes[i])
			gw_wipe(bytes[i], kit.parts[i].n);
		free(bytes[i]);
	}
	return err;
}

static int invite_relay(struct host *h, const char *address, char path[PATH_MAX])
{
	struct args invite = {.cmd = &cmd_mesh_invite, .fs = h->a->fs, .quiet = 1, .replace = 1};
	char first_line[PATH_MAX];
	uint8_t *token = NULL;
	struct gw_wr text;
	size_t n = 0;
	int err;

	arg_set(&invite, "dir", h->keys);
	arg_set(&invite, "roles", "join");
	arg_set(&invite, "ttl", INVITE_HOURS "h");
	arg_set(&invite, "o", file_of(first_line, h, address, "part"));
	gw_wr_init(&text, GW_RELAY_TOKEN_MAX);
	err = cmd_call(h->a, &invite);
	if (!err)
		err = record_read(h->a, first_line, GW_TOKEN_TEXT_MAX, &token, &n);
	(void)unlink(first_line);
	if (!err) {
		gw_wr_bytes(&text, token, n);
		gw_wipe(token, n);
		err = append_kit(h, address, &text);
	}
	if (!err)
		err = gw_publish_bytes(h->a->fs, file_of(path, h, address, "token"),
				       GW_PUBLISH_PRIVATE | GW_PUBLISH_REPLACE, text.p, text.n, &h->a->why);
	if (text.p)
		gw_wipe(text.p, text.n);
	gw_wr_free(&text);
	free(token);
	return err;
}

int relays_invite(struct host *h, json_t *out)
{
	char address[GW_CONFIG_TEXT_MAX], path[PATH_MAX];
	int err = 0;

	for (const char *rest = h->cfg.network_bootstrap; !err && (rest = next_address(rest, address));)
		if (!access(file_of(path, h, address, "key"), F_OK) && !(err = invite_relay(h, address, path)))
			(void)json_object_set_new(out, address, json_clean(path));
	return err;
}

/* --- The relay's side --- */

static int install(struct host *h, const char *name, struct gw_bytes bytes)
{
	char path[PATH_MAX];

	return gw_publish_bytes(h->a->fs, name[0] == '/' ? name : host_path(path, h->cfg.host_state, name),
				GW_PUBLISH_PRIVATE | GW_PUBLISH_REPLACE, bytes.p, bytes.n, &h->a->why);
}

int relay_install_kit(struct host *h, char *line)
{
	struct gw_relay_kit kit;
	struct gw_bytes *member = &kit.parts[GW_RELAY_KIT_MEMBER];
	int err = gw_relay_kit_parse(&kit, line);

	if (err)
		return gw_diag_set(&h->a->why, GW_EINVAL,
				   "the second line of the relay's token is damaged; copy the file again");
	err = host_make_state(h);
	if (!err)
		err = install(h, h->cfg.host_identity[0] ? h->cfg.host_identity : "host.key",
			      kit.parts[GW_RELAY_KIT_KEY]);
	if (!err)
		err = install(h, "root", kit.parts[GW_RELAY_KIT_ROOT]);
	/* The file of known members has the same length before each record. */
	return err ? err : install(h, "members", (struct gw_bytes){member->p - 2, member->n + 2});
}
