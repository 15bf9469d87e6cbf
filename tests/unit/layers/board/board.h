/* The boards that the tests of one share, and what is asked of them. */
#ifndef GW_TESTS_UNIT_BOARD_H
#define GW_TESTS_UNIT_BOARD_H

#include "tests/unit/support/unit.h"
#include "board_net.h"

enum { RUN = 0x11, OTHER_RUN = 0x12, SMALL = 600, BIG = 20000, MIB = 1 << 20 };

extern struct board_net net;

/* So many hosts, each linked with the two next and the one across. Returns how many links. */
int mesh(int hosts);
/* Publishes versions 0 to n at host 0: an anchor and a chain. Returns the index of the anchor; v is anchor + 2v - 1 for
 * its manifest. */
int chain(int n);
uint64_t newest(int host);
int knows(int host, int manifest);

TCase *board_long_case(void);
TCase *board_path_case(void);
TCase *board_policies_case(void);
TCase *board_rebuild_case(void);
TCase *board_shortcut_case(void);
TCase *board_start_case(void);
TCase *board_supply_case(void);

#endif
