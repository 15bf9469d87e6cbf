systemdunitdir = $(prefix)/lib/systemd/system
sysusersdir = $(prefix)/lib/sysusers.d
tmpfilesdir = $(prefix)/lib/tmpfiles.d
dist_systemdunit_DATA = contrib/systemd/godwitd.service contrib/systemd/godwit-sign.service
dist_sysusers_DATA = contrib/systemd/sysusers.d/godwit.conf
dist_tmpfiles_DATA = contrib/systemd/tmpfiles.d/godwit.conf
dist_pkgdata_DATA = contrib/systemd/gpu.conf contrib/systemd/sysctl.conf
dist_doc_DATA = README
# The pages keep their directory, so that the paths in the README are also valid where it is installed.
nobase_dist_doc_DATA = contrib/docs/architecture.md contrib/docs/base-model.md contrib/docs/comparison.md contrib/docs/engines.md contrib/docs/gate.md \
	contrib/docs/getting-started.md contrib/docs/operations.md contrib/docs/performance.md contrib/docs/pool.md \
	contrib/docs/agents.md contrib/docs/elastic.md contrib/docs/library.md \
	contrib/docs/rehearsal.svg contrib/docs/rented.md \
	contrib/docs/security.md \
	contrib/docs/trainers.md contrib/docs/troubleshooting.md contrib/docs/watching.md

install-data-hook:
	cd '$(DESTDIR)$(systemdunitdir)' && sed -i 's|=/usr/sbin/|=$(sbindir)/|; s|=/usr/bin/|=$(bindir)/|' godwitd.service godwit-sign.service

check-monitoring: $(LAB_TOOLS) tests/gate/engine$(EXEEXT)
	$(AM_TESTS_ENVIRONMENT) $(srcdir)/contrib/monitoring/test_prometheus.py

check-slurm: all-am $(LAB_TOOLS)
	$(AM_TESTS_ENVIRONMENT) $(srcdir)/contrib/slurm/test_slurm.py

check-kubernetes: all-am $(LAB_TOOLS)
	. $(srcdir)/tools/packages.sh && install_from_conda_forge '$(abs_builddir)/kubernetes' "$$KUBERNETES_PACKAGES"
	$(AM_TESTS_ENVIRONMENT) \
		$(srcdir)/contrib/container/test_kubernetes.py kubernetes/env/bin

# By hand: they come from PyPI.
check-routers: tests/probe/gate$(EXEEXT) tests/gate/engine$(EXEEXT)
	$(AM_TESTS_ENVIRONMENT) $(srcdir)/contrib/gate/test_routers.py

dist_check_SCRIPTS += contrib/gate/test_routers.py contrib/monitoring/test_prometheus.py
dist_check_SCRIPTS += contrib/container/test_kubernetes.py contrib/slurm/test_slurm.py
EXTRA_DIST += contrib/slurm/island.sbatch contrib/slurm/scaler.py
EXTRA_DIST += contrib/slurm/README
EXTRA_DIST += .dockerignore contrib/README contrib/completions/README contrib/container/Containerfile \
	contrib/container/README contrib/container/island.yaml contrib/debian contrib/gate/README \
	contrib/gate/envoy.yaml contrib/gate/haproxy.cfg contrib/gate/nginx.conf contrib/monitoring/README \
	contrib/monitoring/alerts.yml contrib/monitoring/alerts_test.yml contrib/monitoring/dashboard.json \
	contrib/monitoring/autoscaler.yaml \
	contrib/monitoring/prometheus.yml contrib/monitoring/targets.yml contrib/python/README \
	contrib/python/example.py contrib/python/godwit/__init__.py contrib/python/godwit/errors.py \
	contrib/python/godwit/at_exit.py contrib/python/godwit/_cluster.py contrib/python/godwit/hub.py \
	contrib/python/godwit/library.py contrib/python/godwit/publisher.py contrib/python/godwit/staging.py \
	contrib/python/godwit/_recoding.py contrib/python/godwit/_draft.py contrib/python/godwit/add_draft.py \
	contrib/python/godwit/tensors.py \
	contrib/python/godwit/_conversion.py contrib/python/godwit/_offloading.py \
	contrib/python/godwit/_gpu.py contrib/python/godwit/_replay.py contrib/python/godwit/_version.py \
	contrib/python/godwit_client.py contrib/systemd/README
EXTRA_DIST += contrib/python/backend/godwit_build.py contrib/python/backend/launcher.py contrib/python/godwit/py.typed \
	contrib/python/pyproject.toml
EXTRA_DIST += contrib/python/godwit/demo/__init__.py contrib/python/godwit/demo/__main__.py \
	contrib/python/godwit/demo/engine.py contrib/python/godwit/demo/hosts.py contrib/python/godwit/demo/keeper.py \
	contrib/python/godwit/demo/model.py contrib/python/godwit/demo/resources.py
.PHONY: check-kubernetes check-monitoring check-routers check-slurm
