/*
 * The publisher of bench-border: godwitd without anchors and cumulative patches of its own accord. The benchmark's
 * model is no larger than its steps, so each step would otherwise bring an anchor with it.
 */
#include "board/shortcut.h"

enum gw_shortcut no_shortcut(const struct gw_shortcut_way *way) __asm__("__wrap_gw_shortcut_next");

enum gw_shortcut no_shortcut(const struct gw_shortcut_way *way)
{
	(void)way;
	return GW_SHORTCUT_NONE;
}
