/* Tells whether a host that a token names is up, so that `godwit up --join` can wait for it. */
#include <poll.h>
#include <stdio.h>
#include <unistd.h>

#include "io/os/stream.h"
#include "tools/cli/host/host.h"

enum { ANSWER_MS = 3000, ADDRESSES_MAX = 4, ZMTP_SIGNATURE = 0xff };

/* A port that a container runtime or a tunnel forwards accepts connections even if nothing is behind it. A join socket
 * also sends the first byte of ZeroMQ's greeting (RFC 23). */
static int hear_greeting(const struct gw_stream_address *at)
{
	struct pollfd p = {.events = POLLIN};
	int err = gw_stream_connect(&p.fd, at);
	uint8_t first = 0;

	if (err)
		return err;
	err = poll(&p, 1, ANSWER_MS) <= 0			      ? GW_ETIMEOUT
	      : read(p.fd, &first, 1) == 1 && first == ZMTP_SIGNATURE ? 0
								      : GW_EUNREACH;
	(void)close(p.fd);
	return err;
}

int trainer_answers(const struct gw_token *token, struct gw_diag *why)
{
	for (uint32_t i = 0; i < token->bootstrap_count; i++) {
		const char *address = token->bootstraps[i].address;
		struct gw_stream_address at[ADDRESSES_MAX];
		size_t count = 0;
		int err = gw_stream_addresses_of(at, ADDRESSES_MAX, &count, address, NULL);
		const int resolves = !err;

		for (size_t j = 0; resolves && j < count; j++)
			if (!(err = hear_greeting(&at[j])))
				return 1;
		(void)snprintf(why->text, sizeof why->text, "%s (%s)", address,
			       !resolves	    ? "the name does not resolve"
			       : err == GW_ETIMEOUT ? "no answer; a firewall may block the port"
						    : "no daemon listens there");
	}
	return 0;
}
