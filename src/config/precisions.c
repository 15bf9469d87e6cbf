#include "config/precisions.h"

#include <string.h>

#include "config/keys.h"
#include "trust/manifest.h"

#define WRONG(...) gw_diag_set(why, GW_ECONFIG, "publish.precisions: " __VA_ARGS__)

/* The part before the hyphen stands for the first format that has it. */
static const char *find_format(const char *name)
{
	static const char *const formats[] = {"bf16",  "fp8-block128", "fp8-channel", "nvfp4",
					      "mxfp4", "int4-g128",    "int4-g32",    "mxfp8"};
	_Static_assert(sizeof formats / sizeof formats[0] <= GW_PRECISIONS_MAX, "a mesh may declare all formats");
	const size_t n = strlen(name);

	for (size_t i = 0; i < sizeof formats / sizeof formats[0]; i++)
		if (!strncmp(formats[i], name, n) && (!formats[i][n] || formats[i][n] == '-'))
			return formats[i];
	return NULL;
}

const char *gw_precision_format_of(const char *policy)
{
	const char *dot = strrchr(policy, '.'), *format = dot && dot[1] ? find_format(dot + 1) : NULL;

	return format && strcmp(format, "bf16") != 0 ? format : NULL;
}

static const char *declared_policy(const struct gw_config *c)
{
	return c->publish_policy[0] ? c->publish_policy : gw_config_pool_policy(c);
}

/* Returns the number of precisions, or an error. No format may come twice, so they fit. */
static int parse(struct gw_precision out[GW_PRECISIONS_MAX], const struct gw_config *c, struct gw_diag *why)
{
	char list[GW_CONFIG_TEXT_MAX], *save = NULL;
	int n = 0;

	memcpy(list, c->publish_precisions, sizeof list);
	for (char *name = strtok_r(list, ", ", &save); name; name = strtok_r(NULL, ", ", &save), n++) {
		struct gw_precision *p = &out[n];
		char *reference = strchr(name, '=');

		if (reference)
			*reference++ = 0;
		p->format = find_format(name);
		if (!p->format)
			return WRONG("'%s' is not bf16, fp8, fp8-block128, fp8-channel, mxfp8, nvfp4, mxfp4, int4, "
				     "int4-g32 or int4-g128",
				     name);
		for (int i = 0; i < n; i++)
			if (out[i].format == p->format)
				return WRONG("the format %s is listed twice; remove one", p->format);
		if (n && strcmp(out->format, "bf16"))
			return WRONG("the first must be bf16, because the others are made from unquantised weights; "
				     "add it in front, even if no island will serve it");
		if (reference && (!n || reference[0] != '/'))
			return WRONG(
				"the checkpoint after %s= must be an absolute path, and the first precision takes none",
				name);
		if (snprintf(p->policy, sizeof p->policy, "%s%s%s", declared_policy(c), n ? "." : "", n ? name : "") >
		    GW_POLICY_NAME_MAX)
			return WRONG("the policy name %s is longer than %d bytes; choose a shorter one", p->policy,
				     GW_POLICY_NAME_MAX);
		(void)snprintf(p->name, sizeof p->name, "%s", name);
		(void)snprintf(p->reference, sizeof p->reference, "%s", reference ? reference : "");
	}
	return n;
}

unsigned gw_config_precisions(struct gw_precision out[GW_PRECISIONS_MAX], const struct gw_config *c, const char *policy)
{
	const int n = strcmp(policy, declared_policy(c)) ? 0 : parse(out, c, NULL);

	if (n > 0)
		return (unsigned)n;
	*out = (struct gw_precision){.format = ""};
	(void)snprintf(out->policy, sizeof out->policy, "%s", policy);
	return 1;
}

int gw_config_published(char out[GW_PUBLISHED_BYTES], const struct gw_config *c)
{
	struct gw_precision all[GW_PRECISIONS_MAX];
	size_t n = 0;

	for (unsigned i = 0, count = gw_config_precisions(all, c, c->publish_policy);
	     i < count && n < GW_PUBLISHED_BYTES; i++)
		n += (size_t)snprintf(out + n, GW_PUBLISHED_BYTES - n, "%s%s", i ? "," : "", all[i].policy);
	return n < GW_PUBLISHED_BYTES;
}

int gw_config_check_precisions(const struct gw_config *c, struct gw_diag *why)
{
	struct gw_precision all[GW_PRECISIONS_MAX];

	if (c->publish_precisions[0] && (!declared_policy(c)[0] || strpbrk(declared_policy(c), ", ")))
		return WRONG(
			"publish.policy must name exactly one policy, or pool.policy on a host that publishes nothing");
	if (!gw_config_published((char[GW_PUBLISHED_BYTES]){0}, c))
		return WRONG("the names of the policies are too long together; choose a shorter publish.policy");
	return parse(all, c, why) < 0 ? GW_ECONFIG : 0;
}
