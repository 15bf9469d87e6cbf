EXTRA_DIST += tests/unit/README
EXTRA_DIST += tests/unit/support/scan_tile.h tests/unit/support/sign.h
