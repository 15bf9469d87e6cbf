libgw_patch_la_SOURCES += src/patch/disk/disk.c src/patch/disk/disk.h src/patch/disk/inplace.c src/patch/disk/match.c \
	src/patch/disk/match.h src/patch/disk/rebuild.c src/patch/disk/rebuild.h src/patch/disk/redo.c \
	src/patch/disk/redo.h src/patch/disk/unpack.c src/patch/disk/unpack.h
libgw_patch_la_SOURCES += src/patch/disk/proof.c src/patch/disk/proof.h
