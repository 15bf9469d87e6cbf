EXTRA_DIST += tools/README tools/check tools/check-release tools/clang-tidy.yaml tools/gpu-pack tools/gpu-run tools/lint \
	tools/make-help.txt tools/manylinux.sh tools/mypy.ini tools/packages.sh tools/quickstart tools/ruff.toml tools/wheel
