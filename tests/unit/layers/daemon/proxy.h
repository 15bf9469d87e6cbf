/* The parts of the proxy's tests. */
#ifndef GW_TESTS_UNIT_PROXY_H
#define GW_TESTS_UNIT_PROXY_H

#include "unit.h"

TCase *proxy_versioned(void);
TCase *proxy_noise(void);

#endif
