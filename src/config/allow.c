#include "config/allow.h"

#include <arpa/inet.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

static const uint8_t mapped[12] = {[10] = 0xff, [11] = 0xff};

static int parse_network(struct gw_network *out, const char *text, size_t n)
{
	char word[INET6_ADDRSTRLEN + 4], *slash;
	unsigned long bits, max = 128;

	if (snprintf(word, sizeof word, "%.*s", (int)n, text) >= (int)sizeof word)
		return 0;
	if ((slash = strchr(word, '/')))
		*slash++ = 0;
	memcpy(out->address, mapped, sizeof mapped);
	if (inet_pton(AF_INET, word, out->address + sizeof mapped) == 1)
		max = 32;
	else if (inet_pton(AF_INET6, word, out->address) != 1)
		return 0;
	bits = slash ? strtoul(slash, NULL, 10) : max;
	out->bits = (uint8_t)(128 - max + bits);
	return bits <= max && (!slash || (slash[0] && !slash[strspn(slash, "0123456789")]));
}

int gw_allow_parse(struct gw_allow_list *out, const char *text, struct gw_diag *why)
{
	out->n = 0;
	while (*(text += strspn(text, ", "))) {
		const size_t n = strcspn(text, ", ");

		if (out->n == GW_ALLOW_MAX)
			return gw_diag_set(why, GW_ECONFIG, "the list has more than %d entries; use larger networks",
					   GW_ALLOW_MAX);
		if (!parse_network(&out->v[out->n++], text, n))
			return gw_diag_set(why, GW_ECONFIG,
					   "%.*s is neither an IP address nor a network such as 10.0.0.0/8", (int)n,
					   text);
		text += n;
	}
	return 0;
}

int gw_allow_has(const struct gw_allow_list *l, const struct sockaddr_storage *client)
{
	uint8_t address[16];

	memcpy(address, mapped, sizeof mapped);
	if (client->ss_family == AF_INET)
		memcpy(address + sizeof mapped, &((const struct sockaddr_in *)client)->sin_addr, 4);
	else if (client->ss_family == AF_INET6)
		memcpy(address, &((const struct sockaddr_in6 *)client)->sin6_addr, sizeof address);
	else
		return 0;
	for (const struct gw_network *net = l->v; net < l->v + l->n; net++) {
		const unsigned whole = net->bits / 8, rest = net->bits % 8;

		if (!memcmp(address, net->address, whole) &&
		    (!rest || !((address[whole] ^ net->address[whole]) >> (8 - rest))))
			return 1;
	}
	return 0;
}
