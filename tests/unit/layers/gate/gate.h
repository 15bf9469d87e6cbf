/* The parts of the gate's unit tests. */
#ifndef GW_TESTS_GATE_H
#define GW_TESTS_GATE_H

#include "tests/unit/support/unit.h"

TCase *gate_admit_tests(void);
TCase *gate_control_tests(void);
TCase *gate_kept_cache_tests(void);
TCase *gate_pick_tests(void);
TCase *gate_refuse_tests(void);
TCase *gate_route_tests(void);
TCase *gate_splice_tests(void);
TCase *gate_stamp_tests(void);
TCase *gate_names_tests(void);
TCase *gate_want_tests(void);

#endif
