#include "base/suggest.h"

#include <ctype.h>
#include <stdio.h>
#include <string.h>

enum { SUGGESTIONS_MAX = 3 };

/* Whether at most `edits` insertions, deletions, replacements or swaps of neighbours turn a into b, ignoring case. */
static int is_within(const char *a, const char *b, unsigned edits)
{
	while (*a && tolower((unsigned char)*a) == tolower((unsigned char)*b))
		a++, b++;
	if (!*a || !*b || !edits)
		return strlen(a) + strlen(b) <= edits;
	return is_within(a + 1, b, edits - 1) || is_within(a, b + 1, edits - 1) || is_within(a + 1, b + 1, edits - 1) ||
	       (a[0] == b[1] && a[1] == b[0] && is_within(a + 2, b + 2, edits - 1));
}

void gw_suggest(struct gw_suggestion *s, const char *name, const char *prefix, const char *shown)
{
	const size_t n = strlen(s->typed);
	const unsigned allowed = n > 5 ? 2 : n > 1;
	unsigned distance = 0;
	char quoted[80];
	size_t at;

	while (distance <= allowed && !is_within(s->typed, name, distance))
		distance++;
	if (distance && n && !strncmp(s->typed, name, n))
		distance = 1; /* an abbreviation */
	else if (distance > allowed)
		return;
	if (distance < s->distance)
		s->count = 0;
	(void)snprintf(quoted, sizeof quoted, "`%s%s`", prefix, shown);
	if (s->count && (distance > s->distance || s->count == SUGGESTIONS_MAX || strstr(s->text, quoted)))
		return;
	s->distance = distance;
	at = s->count++ ? strlen(s->text) - 1 : 0;
	(void)snprintf(s->text + at, sizeof s->text - at, "%s%s?", at ? " or " : "; did you mean ", quoted);
}
