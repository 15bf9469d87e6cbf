/* Suggests the names that a mistyped one may stand for. */
#ifndef GW_BASE_SUGGEST_H
#define GW_BASE_SUGGEST_H

/* Set `typed`, and leave the rest zero. */
struct gw_suggestion {
	const char *typed;
	unsigned distance, count;
	char text[160]; /* "; did you mean `a` or `b`?", or empty while no name is close */
};

/* Suggests `prefix` followed by `shown` if `name` is close to what was typed, and no earlier name was closer. */
void gw_suggest(struct gw_suggestion *s, const char *name, const char *prefix, const char *shown);

#endif
