#include "gate.h"

#include "tests/unit/support/unit.h"

static Suite *gate_suite(void)
{
	Suite *s = suite_create("gate");

	suite_add_tcase(s, gate_admit_tests());
	suite_add_tcase(s, gate_control_tests());
	suite_add_tcase(s, gate_kept_cache_tests());
	suite_add_tcase(s, gate_pick_tests());
	suite_add_tcase(s, gate_refuse_tests());
	suite_add_tcase(s, gate_route_tests());
	suite_add_tcase(s, gate_splice_tests());
	suite_add_tcase(s, gate_stamp_tests());
	suite_add_tcase(s, gate_names_tests());
	suite_add_tcase(s, gate_want_tests());
	return s;
}

UNIT_MAIN(gate_suite)
