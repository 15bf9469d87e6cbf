/* Writes the file whose path or content a trainer's nodes get as GODWIT_CLUSTER (proto/PUBLISH.md, "Other hosts"). */
#include <stdio.h>
#include <stdlib.h>

#include "base/hex.h"
#include "base/publish.h"
#include "tools/cli/host/host.h"
#include "tools/cli/keys/records.h"

enum { SECRET_MAX = 4096 };

static int read_as_hex(struct args *a, const char *path, char out[2 * SECRET_MAX + 1])
{
	uint8_t *p;
	size_t n;
	const int err = record_read(a, path, SECRET_MAX, &p, &n);

	if (err)
		return err;
	(void)gw_hex(out, p, n);
	gw_wipe(p, n);
	free(p);
	return 0;
}

/* The configuration may have only a wildcard address, so the file itself remembers the host of --cluster. */
void cluster_recall(struct host *h)
{
	char address[128], path[PATH_MAX];
	FILE *f = fopen(host_path(path, h->secrets, "cluster"), "re");

	if (f && fscanf(f, "godwit-cluster-1/%127[^/]", address) == 1)
		(void)host_of(h->cluster, address);
	if (f)
		(void)fclose(f);
}

int cluster_write(struct host *h, char path[PATH_MAX])
{
	const struct gw_config *c = &h->cfg;
	char pool[GW_CONFIG_TEXT_MAX + 16] = "", name[GW_CONFIG_TEXT_MAX];
	struct {
		char secret[2 * SECRET_MAX + 1], token[2 * SECRET_MAX + 1], line[5 * SECRET_MAX];
	} text = {"", "", ""};
	int err, n;

	(void)host_path(path, h->secrets, "cluster");
	if (!h->cluster[0])
		cluster_recall(h);
	if (!h->cluster[0] || !c->publish_listen[0]) {
		path[0] = 0;
		return 0;
	}
	if (port_of(c->pool_listen))
		(void)snprintf(pool, sizeof pool, "%s:%u",
			       gw_config_is_wildcard(c->pool_listen) ? h->cluster : host_of(name, c->pool_listen),
			       port_of(c->pool_listen));
	if (is_loopback(host_of(name, pool)) && !is_loopback(h->cluster))
		(void)fprintf(stderr,
			      "Warning: other nodes cannot reach the pool at %s. Give --cluster %s --pool %u.\n", pool,
			      h->cluster, port_of(pool));
	err = read_as_hex(h->a, c->publish_secret, text.secret);
	if (!err && c->pool_token_file[0])
		err = read_as_hex(h->a, c->pool_token_file, text.token);
	n = snprintf(text.line, sizeof text.line, "godwit-cluster-1/%s:%u/%s/%s/%s/end\n", h->cluster,
		     port_of(c->publish_listen), pool, text.secret, text.token);
	if (!err)
		err = gw_publish_bytes(h->a->fs, path, GW_PUBLISH_PRIVATE | GW_PUBLISH_REPLACE, text.line, (size_t)n,
				       &h->a->why);
	gw_wipe(&text, sizeof text);
	return err;
}
