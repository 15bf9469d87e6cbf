/* Singly linked lists whose head is a plain pointer, and whose items have a field `next`. */
#ifndef GW_BASE_SLIST_H
#define GW_BASE_SLIST_H

#include <assert.h>

/* The item must be in the list. Its own `next` is left as it is. */
#define GW_SLIST_REMOVE(head, item)                                                                                    \
	do {                                                                                                           \
		typeof(head) *to_item = &(head);                                                                       \
		for (; *to_item != (item); to_item = &(*to_item)->next)                                                \
			assert(*to_item);                                                                              \
		*to_item = (item)->next;                                                                               \
	} while (0)

#endif
