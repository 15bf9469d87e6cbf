#include "gate/splice.h"

#include <assert.h>
#include <stdio.h>
#include <string.h>

#include "gate/pick.h"
#include "gate/skim.h"

static int note(struct gw_splice_range *range, size_t from, size_t to, const char *name, struct gw_diag *why)
{
	if (range->to)
		return gw_diag_set(why, GW_EDUPLICATE, "%s appears twice in the request body", name);
	*range = (struct gw_splice_range){from, to};
	return 0;
}

static int is_one_of(const struct gw_skim *r, size_t name, size_t name_end, const char *const *names)
{
	while (*names && !gw_skim_spells(r, name + 1, name_end - 1, *names))
		names++;
	return *names != NULL;
}

/* One member of the body. comma: where the one before it stands, 0 for the first. What r finds wrong is r's to say. */
static int member(struct gw_splice *s, struct gw_skim *r, size_t comma, const char *salt, struct gw_diag *why)
{
	size_t name, name_end, from;

	(void)gw_skim_peek(r);
	name = r->at;
	if (gw_skim_string(r))
		return 0;
	name_end = r->at;
	if (gw_skim_take(r, ':', "a colon is expected"))
		return 0;
	(void)gw_skim_peek(r);
	from = r->at;
	if (gw_skim_value(r))
		return 0;
	if (gw_skim_spells(r, name + 1, name_end - 1, "weight_version")) {
		s->version_whole = (struct gw_splice_range){comma ? comma : name, r->at};
		return note(&s->version, from, r->at, "weight_version", why);
	}
	s->empty = 0;
	if (gw_skim_spells(r, name + 1, name_end - 1, "stream"))
		s->stream = gw_pick_is_true((struct gw_bytes){r->p + from, r->at - from});
	if (gw_skim_spells(r, name + 1, name_end - 1, "model"))
		s->model = (struct gw_splice_range){from, r->at};
	if (gw_skim_spells(r, name + 1, name_end - 1, "lora_path"))
		s->lora = (struct gw_splice_range){from, r->at};
	if (is_one_of(r, name, name_end, (const char *const[]){"prompt", "messages", "text", "input_ids", "token_ids", "input", NULL}) &&
	    r->at - from > s->prompt.to - s->prompt.from)
		s->prompt = (struct gw_splice_range){from, r->at};
	if (is_one_of(r, name, name_end, (const char *const[]){"rid", "request_id", NULL}))
		s->id = (struct gw_splice_range){from, r->at};
	if (salt && gw_skim_spells(r, name + 1, name_end - 1, salt))
		return note(&s->salt, from, r->at, salt, why);
	return 0;
}

static int members(struct gw_splice *s, struct gw_skim *r, const char *salt, struct gw_diag *why)
{
	size_t comma = 0;

	for (;;) {
		int err = member(s, r, comma, salt, why);

		if (err || r->what || gw_skim_peek(r) != ',')
			return err;
		/* Without a comma before it, the first member takes the one behind it along. */
		if (s->version.to && !comma)
			s->version_whole.to = r->at + 1;
		comma = r->at++;
	}
}

int gw_splice_scan(struct gw_splice *s, const uint8_t *body, size_t n, const char *salt, struct gw_diag *why)
{
	struct gw_skim r = {.p = body, .n = n};
	int err = 0;

	memset(s, 0, sizeof *s);
	s->empty = 1;
	(void)gw_skim_take(&r, '{', "a JSON object is expected");
	s->open = r.at;
	if (!r.what && gw_skim_peek(&r) != '}')
		err = members(s, &r, salt, why);
	if (err)
		return err;
	if (!r.what && !gw_skim_take(&r, '}', "a comma or the closing brace is expected") && gw_skim_peek(&r) >= 0)
		r.what = "the end of the body is expected";
	if (r.what)
		return gw_diag_set(why, GW_EMALFORMED, "the request body is not a valid JSON object: at byte %zu, %s",
				   r.at, r.what);
	if (s->salt.to && body[s->salt.from] != '"' &&
	    (s->salt.to - s->salt.from != 4 || memcmp(body + s->salt.from, "null", 4) != 0))
		return gw_diag_set(why, GW_EMALFORMED,
				   "%s must be a string or null, because the gate adds the weight version to it", salt);
	return 0;
}

/* What stands in place of some bytes of the body. */
struct change {
	struct gw_splice_range out;
	size_t text_n;
};

/* Writes the cache's name into e->text: a member, a value, or what comes behind the client's own. */
static struct change name_cache(struct gw_splice_edit *e, const struct gw_splice *s, const uint8_t *body,
				const char *salt, const char *name)
{
	struct change c = {.out = s->salt};
	int n;

	if (!s->salt.to) {
		c.out = (struct gw_splice_range){s->open, s->open};
		n = snprintf(e->text, sizeof e->text, "\"%s\":\"%s\"%s", salt, name, s->empty ? "" : ",");
	} else if (body[s->salt.from] == '"') {
		c.out.from = --c.out.to;
		n = snprintf(e->text, sizeof e->text, "%s%s", s->salt.to - s->salt.from > 2 ? "|" : "", name);
	} else {
		n = snprintf(e->text, sizeof e->text, "\"%s\"", name);
	}
	assert(n > 0 && (size_t)n < sizeof e->text);
	c.text_n = (size_t)n;
	return c;
}

static void part(struct gw_splice_edit *e, const void *p, size_t n)
{
	if (!n)
		return;
	assert(e->part_n < GW_SPLICE_PARTS_MAX);
	e->parts[e->part_n++] = (struct gw_bytes){p, n};
	e->bytes += n;
}

/* Copies the body up to the change, and makes it. */
static void change(struct gw_splice_edit *e, const uint8_t *body, size_t *at, const struct change *c)
{
	if (c->out.from > *at)
		part(e, body + *at, c->out.from - *at);
	part(e, e->text, c->text_n);
	if (c->out.to > *at)
		*at = c->out.to;
}

void gw_splice_edit(struct gw_splice_edit *e, const struct gw_splice *s, const uint8_t *body, size_t n,
		    const char *salt, const char *name)
{
	struct change version = {.out = s->version_whole}, cache = {0};
	size_t at = 0;
	int cache_first;

	memset(e, 0, sizeof *e);
	if (salt && name)
		cache = name_cache(e, s, body, salt, name);
	cache_first = cache.out.from <= version.out.from;
	change(e, body, &at, cache_first ? &cache : &version);
	change(e, body, &at, cache_first ? &version : &cache);
	part(e, body + at, n - at);
}
