#include <stdio.h>
#include <string.h>

#include "base/hex.h"
#include "tools/cli/keys/records.h"

static const struct opt opts[] = {
	{"o", "FILE", "file for the secret key (mode 0600); the public key is written to FILE.pub"},
	{"kind", "KIND", "root, release, admission or host (the role of the key; default: host)"},
	{"comment", "TEXT", "comment line to include in both files"},
	{"json", NULL, "print the result as JSON"},
	{NULL, NULL, NULL},
};

static int print_key(struct args *a, const struct gw_key *k, const char *path)
{
	char id[GW_KEY_ID_CHARS], curve[GW_Z85_CHARS], hex[65];
	int host = k->kind == GW_KEY_HOST;

	(void)gw_key_id(id, k->pk);
	(void)gw_hex(hex, k->pk, 32);
	(void)gw_z85_encode(curve, k->curve_pk);
	if (arg_flag(a, "json"))
		return print_json(json_pack("{s:s, s:s, s:s, s:s, s:s*}", "file", path, "kind", gw_key_kind_name(k->kind), "id",
					    id, "ed25519", hex, "curve", host ? curve : NULL),
				  &a->why);
	(void)printf("%s key %s\n  secret   %s\n  public   %s.pub\n  ed25519  %s\n", gw_key_kind_name(k->kind), id, path, path, hex);
	if (host)
		(void)printf("  curve    %s   (for --bootstrap HOST:PORT=KEY)\n", curve);
	return 0;
}

static int run(struct args *a)
{
	const char *path = arg_value(a, "o"), *kind_name = arg_value(a, "kind");
	enum gw_key_kind kind = gw_key_kind_parse(kind_name ? kind_name : "host");
	struct gw_key k;
	int err;

	if (!path || !path[0])
		return gw_diag_set(&a->why, GW_EINVAL, "give -o FILE, the file to write the key to");
	if (!kind)
		return gw_diag_set(&a->why, GW_EINVAL,
				   "--kind %s: expected root, release, admission or host", kind_name);
	err = secrets_init();
	if (!err)
		err = gw_key_make(&k, kind, arg_value(a, "comment"), &a->why);
	if (err)
		return err;
	err = record_write_key(a, path, &k);
	if (!err)
		err = print_key(a, &k, path);
	gw_key_wipe(&k);
	return err;
}

const struct cmd cmd_keygen = {"keygen", "", "generate a key pair", 0, 0, opts, run};
