/* The bearer token that a gate or the pool asks of its clients. */
#ifndef GW_DAEMON_TOKEN_H
#define GW_DAEMON_TOKEN_H

#include "gate/http.h"

struct gw_fs;

struct gw_gate_token {
	int is_set;
	uint8_t digest[32];
};

/* An empty path means that no token is asked for. */
int gw_gate_token_read(struct gw_gate_token *t, struct gw_fs *fs, const char *path, struct gw_diag *why);
int gw_gate_token_admits(const struct gw_gate_token *t, const struct gw_http_head *h);

#endif
