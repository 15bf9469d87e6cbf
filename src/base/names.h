/* Searching an array of rows that begin with a pointer to their name, and that are sorted by it. */
#ifndef GW_BASE_NAMES_H
#define GW_BASE_NAMES_H

#include <stddef.h>
#include <string.h>

/*
 * Returns the row of that name, or NULL. The search is exponential (Bentley and Yao) and begins at *near, which becomes
 * the index of the first row with a greater name. Names that come nearly in order thus take one or two comparisons.
 */
static inline const void *gw_names_seek(const void *rows, size_t count, size_t size, const char *name, size_t *near)
{
	size_t low = 0, high = count;

	for (size_t at = *near, step = 1; low < high; step *= 2) {
		at = at >= low && at < high ? at : low + (high - low) / 2;
		const void *row = (const char *)rows + at * size;
		const int order = strcmp(name, *(const char *const *)row);

		if (!order) {
			*near = at + 1;
			return row;
		}
		low = order > 0 ? at + 1 : low;
		high = order > 0 ? high : at;
		at = order > 0 ? at + step : at - step;
	}
	*near = low;
	return NULL;
}

#endif
