/* Who may use a gate or the pool, and the secrets that come from files: their clients' token, and an engine's API key.
 */
#ifndef GW_DAEMON_TOKEN_H
#define GW_DAEMON_TOKEN_H

#include "config/allow.h"
#include "config/config.h"
#include "gate/http.h"

enum { GW_TOKEN_FILE_MAX = 4096, GW_CLIENT_TOKEN_MIN = 16 };

/* It belongs to one thread, and may be copied for another. A thread of its own reads the file again. */
struct gw_token_file {
	struct gw_token_reader *reader;
	char path[GW_CONFIG_TEXT_MAX]; /* empty if there is no token */
	char text[GW_TOKEN_FILE_MAX + 1];
};

int gw_token_file_open(struct gw_token_file *t, struct gw_fs *fs, const char *path, size_t min_bytes,
		       struct gw_diag *why);
/* Ends the use of all copies too. A zeroed structure is fine. */
void gw_token_file_close(struct gw_token_file *t);
/* Returns the file's present token, or its last valid one. Returns NULL if there is no file. */
const char *gw_token_file_text(struct gw_token_file *t);

/* Either is enough. If both are empty, gw_front_listen() lists loopback, so that no other machine is admitted. */
struct gw_access {
	struct gw_token_file token;
	struct gw_allow_list allow;
};

/* `is_listed`: the client's address is in the allow-list. */
int gw_access_admits(struct gw_access *a, int is_listed, const struct gw_http_head *h);

#endif
