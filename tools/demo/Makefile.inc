# Holds weights and computes with them, for tests and the quickstart. As engines do, it uses the shared library.
noinst_PROGRAMS += tools/demo_engine
tools_demo_engine_SOURCES = tools/demo/demo_engine.c tools/demo/demo_device.c tools/demo/demo_device.h \
	tools/demo/demo_model.c tools/demo/demo_model.h
tools_demo_engine_LDADD = libgodwit.la libgw_os.la libgw_weights.la libgw_base.la $(SODIUM_LIBS) -lm
