EXTRA_DIST += tests/unit/README
