/* The parts of the proxy's tests. */
#ifndef GW_TESTS_UNIT_PROXY_H
#define GW_TESTS_UNIT_PROXY_H

#include "tests/unit/support/unit.h"

TCase *proxy_versioned(void);
TCase *proxy_noise(void);

#endif
