EXTRA_DIST += tests/unit/README
EXTRA_DIST += tests/unit/support/layout_units.h tests/unit/support/scan_tile.h tests/unit/support/sign.h
