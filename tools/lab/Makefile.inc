noinst_PROGRAMS += tools/lab/synth
tools_lab_synth_SOURCES = tools/lab/synth.c tools/lab/synth_model.c tools/lab/synth_model.h tools/lab/synth_stats.c \
	tools/lab/synth_stats.h tools/lab/synth_write.c tools/lab/synth_write.h

# A seed gives the same bytes everywhere, so multiplications and additions stay apart.
tools_lab_synth_CFLAGS = $(AM_CFLAGS) -O3 -ffp-contract=off
tools_lab_synth_LDADD = libgw_weights.la libgw_os.la libgw_base.la

noinst_PROGRAMS += tools/lab/forward
tools_lab_forward_SOURCES = tools/lab/forward.c

noinst_PROGRAMS += tools/lab/wan/delay
tools_lab_wan_delay_SOURCES = tools/lab/wan/delay.c

study-runs/runs.json: tools/lab/train.py $(VENV)/ready
	'$(VENV)/bin/python' $(srcdir)/tools/lab/train.py study-runs

study: tools/godwit study-runs/runs.json
	$(PYTHON3) -B $(srcdir)/tools/lab/study.py tools/godwit study-runs study-runs

EXTRA_DIST += tools/lab/README tools/lab/bench_svg.py tools/lab/bench_table.py tools/lab/drift.py \
	tools/lab/gated.py tools/lab/mainjob.py tools/lab/loopback.py tools/lab/noise.py \
	tools/lab/procs.py tools/lab/story.py tools/lab/study.py tools/lab/study_svg.py tools/lab/train.py \
	tools/lab/wan/__init__.py tools/lab/wan/lab.py tools/lab/wan/regions.py tools/lab/wan/rivals.py \
	tools/lab/wan/torrent.py
.PHONY: study
EXTRA_DIST += tools/lab/machines.py
