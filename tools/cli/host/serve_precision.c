/* What `godwit serve` adds to its host's choice of a precision (precision_choice.h). */
#include <stdio.h>
#include <string.h>

#include "tools/cli/host/supervise.h"

/* The engines behind several gates have one policy, and might each want another. */
static int has_several_gates(const struct serve *s)
{
	return strchr(s->cfg.gate_listen, ',') != NULL;
}

/* Returns whether this command may choose for the host, which must be closed in either case. */
static int open_own_host(const struct serve *s, struct args *quiet, struct host *h)
{
	*quiet = (struct args){.fs = s->a->fs};
	return !host_open(h, quiet, s->host) && s->host[0] && !has_several_gates(s);
}

int serve_has_other_policy(const struct serve *s)
{
	struct args quiet = {.fs = s->a->fs};
	struct host h;
	const int has = !host_open(&h, &quiet, s->host) && s->host[0] && h.cfg.serve_policy[0] &&
			strcmp(h.cfg.serve_policy, s->cfg.serve_policy) != 0;

	host_close(&h);
	return has;
}

int serve_wants_other_precision(const struct serve *s)
{
	struct args quiet;
	struct host h;
	const int wants = open_own_host(s, &quiet, &h) && precision_is_outdone(&h, engine_needs(&s->engine));

	host_close(&h);
	return wants || serve_has_other_policy(s);
}

/* The hosts of one engine must agree, and only one of them may have seen its loader fail. */
int serve_rule_out_precision(const struct serve *s, const char *cause)
{
	struct args quiet;
	struct host h;
	const int has_other = open_own_host(s, &quiet, &h) && !s->engine.spans_hosts &&
			      precision_rule_out(&h, engine_needs(&s->engine));

	host_close(&h);
	if (has_other)
		(void)fprintf(stderr, "godwit: %s cannot load %s: %s\n", s->a->pos[0], s->cfg.serve_policy, cause);
	return has_other;
}

int serve_change_precision(struct serve *s)
{
	struct host h;
	int err = host_open_locked(&h, s->a, s->host);

	if (!err && !has_several_gates(s))
		err = precision_review(&h, engine_needs(&s->engine));
	if (!err)
		s->cfg = h.cfg;
	host_close(&h);
	s->failure[0] = 0;
	return err;
}

void serve_settle_precision(const struct serve *s)
{
	struct args quiet;
	struct host h;

	(void)open_own_host(s, &quiet, &h);
	if (s->host[0])
		precision_settle(&h);
	host_close(&h);
}
