noinst_LTLIBRARIES += libgw_trust.la
libgw_trust_la_SOURCES = src/trust/freshness.c src/trust/freshness.h src/trust/head.c src/trust/join.c \
	src/trust/join.h src/trust/key.c src/trust/key.h src/trust/manifest.c src/trust/manifest.h src/trust/member.c \
	src/trust/member.h src/trust/name.c src/trust/name.h src/trust/notice.c src/trust/notice.h src/trust/notices.c \
	src/trust/notices.h src/trust/role.c src/trust/role.def src/trust/role.h src/trust/root.c src/trust/root.h \
	src/trust/signed.c src/trust/signed.h src/trust/tensor_table.c src/trust/tensor_table.h src/trust/token.c \
	src/trust/token.h src/trust/anchor_lifetime.h src/trust/precision_run.h src/trust/rollback_run.h \
	src/trust/relay_kit.c src/trust/relay_kit.h

EXTRA_DIST += src/trust/README
