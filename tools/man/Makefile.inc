# Manual pages. Which there are follows from the tables, so they are installed by pattern.
MANUAL = $(srcdir)/tools/man/verbs.md $(srcdir)/tools/man/pages.md $(srcdir)/proto/*.md
PAGES = tools/man/pages.c tools/man/pages.h tools/man/remedies.def tools/man/tables.c tools/man/tables.h tools/man/text.S

# The title of each page of proto/ gains the name of its file.
tools/man/manual.txt: $(MANUAL)
	$(AM_V_GEN)$(MKDIR_P) tools/man && $(AWK) 'FNR == 1 && ++files > 2 { n = split(FILENAME, path, "/"); \
		sub(/^# /, "# " path[n] ": ") } { print }' $(MANUAL) >$@.tmp && mv $@.tmp $@
# Automake would drop its own rule for an object that is named here literally.
MANUAL_OBJECT = tools/man/text.$(OBJEXT)
$(MANUAL_OBJECT): tools/man/manual.txt

if BUILD_MANUAL
noinst_PROGRAMS += tools/man/mkman
tools_man_mkman_SOURCES = tools/man/mkman.c $(PAGES) $(VERBS)
tools_man_mkman_LDADD = $(tools_godwit_LDADD)
noinst_DATA = man/made
endif

man/made: tools/man/mkman$(EXEEXT) $(srcdir)/tools/man/page.man $(srcdir)/tools/man/style.lua
	$(AM_V_GEN)rm -rf man && $(MKDIR_P) man && tools/man/mkman man
	$(AM_V_at)for page in man/*.md; do \
		$(PANDOC) --from=commonmark+definition_lists+pipe_tables+yaml_metadata_block --to=man --columns=60 \
			--template=$(srcdir)/tools/man/page.man --lua-filter=$(srcdir)/tools/man/style.lua \
			--output="$${page%.md}" "$$page" || exit; done
	$(AM_V_at)touch $@

completiondir = $(datadir)/bash-completion/completions
dist_completion_DATA = contrib/completions/godwit

install-data-local: $(noinst_DATA)
	for s in 1 5 7 8; do [ -f man/made ] || break; \
		$(MKDIR_P) "$(DESTDIR)$(mandir)/man$$s" && $(INSTALL_DATA) man/*.$$s "$(DESTDIR)$(mandir)/man$$s" || exit; done
	$(MKDIR_P) "$(DESTDIR)$(completiondir)" && ln -sf godwit "$(DESTDIR)$(completiondir)/godwitd"

uninstall-local: $(noinst_DATA)
	for p in man/*.[1578]; do rm -f "$(DESTDIR)$(mandir)/man$${p##*.}/$${p#man/}"; done
	rm -f "$(DESTDIR)$(completiondir)/godwitd"

EXTRA_DIST += tools/man/README tools/man/page.man tools/man/pages.md tools/man/style.lua tools/man/verbs.md
CLEANFILES += man/* tools/man/manual.txt
