EXTRA_DIST += tools/README tools/check tools/lint tools/mypy.ini tools/packages.sh tools/quickstart tools/ruff.toml
