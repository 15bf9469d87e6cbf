bin_PROGRAMS += tools/godwit
tools_godwit_SOURCES = tools/cli/godwit.c tools/cli/exits.def tools/cli/help.c tools/cli/help.h tools/man/render.c \
	tools/man/render.h $(PAGES) $(VERBS)
VERBS = tools/cli/cmd.c tools/cli/cmd.h tools/cli/commands.c tools/cli/commands.def tools/cli/control.c \
	tools/cli/control.h tools/cli/leave.c tools/cli/leave.h
tools_godwit_LDADD = libgw_config.la $(INIH_LIBS) libgw_report.la libgw_http.la libgw_os.la libgw_export.la libgw_gpu.la \
	libgw_patch.la libgw_weights.la libgw_trust.la libgw_wire.la libgw_base.la $(JANSSON_LIBS) $(SODIUM_LIBS) \
	$(ZSTD_LIBS) $(MSGPACK_LIBS) $(CURL_LIBS) -lm
