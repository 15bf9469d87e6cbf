libgw_patch_la_SOURCES += src/patch/assemble/assembly.c src/patch/assemble/assembly.h \
	src/patch/assemble/assembly_code.c src/patch/assemble/assembly_inside.h src/patch/assemble/assembly_put.c \
	src/patch/assemble/assembly_spool.c src/patch/assemble/assembly_take.c src/patch/assemble/batch.c \
	src/patch/assemble/batch.h src/patch/assemble/box.c src/patch/assemble/box.h src/patch/assemble/file_list.c \
	src/patch/assemble/file_list.h src/patch/assemble/found.c src/patch/assemble/found.h \
	src/patch/assemble/image.c src/patch/assemble/image.h \
	src/patch/assemble/image_anchor.c src/patch/assemble/image_fill.c src/patch/assemble/assembly_claim.c \
	src/patch/assemble/checksum.h src/patch/assemble/share.c src/patch/assemble/share.h \
	src/patch/assemble/share_inside.h src/patch/assemble/share_tiles.c \
	src/patch/assemble/assembly_correct.c src/patch/assemble/share_correct.c src/patch/assemble/assembly_restore.c \
	src/patch/assemble/scratch.c src/patch/assemble/scratch.h src/patch/assemble/shards.c src/patch/assemble/shards.h \
	src/patch/assemble/slab.c src/patch/assemble/slab.h
