/* Tells whether a host that a token names is up, so that `godwit up --join` can wait for it. */
#include <poll.h>
#include <stdio.h>
#include <sys/socket.h>
#include <unistd.h>

#include "io/http/connect.h"
#include "tools/cli/host/host.h"

enum { ANSWER_MS = 3000, ZMTP_SIGNATURE = 0xff };

/* A port that a container runtime or a tunnel forwards accepts connections even if nothing is behind it. A join socket
 * also sends the first byte of ZeroMQ's greeting (RFC 23). */
static int hear_greeting(const char *address, struct gw_diag *why)
{
	struct pollfd p = {.events = POLLIN};
	uint8_t byte = ZMTP_SIGNATURE;
	int err = gw_connect(&p.fd, &(struct gw_connect){.address = address}, why);

	if (err)
		return err;
	(void)send(p.fd, &byte, 1, MSG_NOSIGNAL); /* A shared port waits for it. */
	if (poll(&p, 1, ANSWER_MS) <= 0)
		err = gw_diag_set(why, GW_ETIMEOUT,
				  "it takes the connection but does not answer; the daemon there may be hung or out of "
				  "open files");
	else if (read(p.fd, &byte, 1) != 1 || byte != ZMTP_SIGNATURE)
		err = gw_diag_set(why, GW_EUNREACH, "no daemon listens there");
	(void)close(p.fd);
	return err;
}

int trainer_answers(const struct gw_token *token, struct gw_diag *why)
{
	for (uint32_t i = 0; i < token->bootstrap_count; i++) {
		struct gw_diag cause = {""};

		if (!hear_greeting(token->bootstraps[i].address, &cause))
			return 1;
		(void)snprintf(why->text, sizeof why->text, "%s (%.100s)", token->bootstraps[i].address, cause.text);
	}
	return 0;
}
