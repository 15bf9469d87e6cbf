/* Growing and searching plain arrays of any type. The macros evaluate their arguments more than once. */
#ifndef GW_BASE_ARRAY_H
#define GW_BASE_ARRAY_H

#include <stdlib.h>

#include "base/err.h"

/* Makes room for one more item in the allocated array `v`, which holds `n` items and has room for `cap`. A full array
 * doubles, and an empty one gets room for `first`. Returns 0, or GW_ENOMEM and changes nothing. */
#define GW_ARRAY_ROOM(v, n, cap, first)                                                                                \
	__extension__({                                                                                                \
		const typeof(cap) new_cap = (cap) ? 2 * (cap) : (first);                                               \
		const typeof(v) moved = (n) < (cap) ? NULL : reallocarray((void *)(v), new_cap, sizeof(typeof(*(v)))); \
		if (moved) {                                                                                           \
			(v) = moved;                                                                                   \
			(cap) = new_cap;                                                                               \
		}                                                                                                      \
		(n) < (cap) ? 0 : GW_ENOMEM;                                                                           \
	})

/* Returns the first index below `n` for which `is_before`, an expression in `i`, is false, or else `n`. It is a binary
 * search, so the expression must be false for all later indexes too. */
/* NOLINTBEGIN(bugprone-macro-parentheses): `i` is a name. */
#define GW_PARTITION_POINT(i, n, is_before)                                                                            \
	__extension__({                                                                                                \
		typeof((n) + 0) first_index = 0, end_index = (n);                                                      \
		while (first_index < end_index) {                                                                      \
			const typeof(first_index) i = first_index + (end_index - first_index) / 2;                     \
			if (is_before)                                                                                 \
				first_index = i + 1;                                                                   \
			else                                                                                           \
				end_index = i;                                                                         \
		}                                                                                                      \
		first_index;                                                                                           \
	})
/* NOLINTEND(bugprone-macro-parentheses) */

#endif
