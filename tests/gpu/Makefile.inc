# GPU_STAGES="job bench-bf16" selects stages.
check-gpu-stages: all-am tests/apply/libcuda.la $(VENV)/ready
	$(AM_TESTS_ENVIRONMENT) PATH="$(abs_top_builddir)/tools:$$PATH" $(RUN_IN_VENV) $(srcdir)/tests/gpu/test_rivals.py
	$(RUN_IN_VENV) $(srcdir)/tests/gpu/run.py --rehearse . $(GPU_STAGES)

EXTRA_DIST += tests/gpu
.PHONY: check-gpu-stages
