EXTRA_DIST += tools/README tools/check tools/check-release tools/clang-tidy.yaml tools/lint \
	tools/make-help.txt tools/manylinux.sh tools/mypy.ini tools/packages.sh tools/quickstart tools/ruff.toml tools/wheel
