/*
 * A live view on the terminal's alternate screen. Each frame is written over the last in one piece, so nothing
 * flickers. The terminal is put back by screen_end, and by every signal that ends or stops the process and can be
 * caught.
 */
#ifndef GW_TOOLS_SCREEN_H
#define GW_TOOLS_SCREEN_H

#include "tools/cli/status/sheet.h"

enum screen_news { SCREEN_TIME, SCREEN_REDRAW, SCREEN_QUIT };

void screen_begin(void);
void screen_end(void);
/* As much of it as fits; frees it. */
int screen_show(struct sheet *s);
/* Until the monotonic clock says so, the size changes, or q is pressed. */
enum screen_news screen_wait(uint64_t until_ns);

#endif
