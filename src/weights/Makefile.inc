noinst_LTLIBRARIES += libgw_weights.la
libgw_weights_la_SOURCES = src/weights/checkpoint.c src/weights/checkpoint.h src/weights/checkpoint_files.c \
	src/weights/checkpoint_inside.h \
	src/weights/checkpoint_addition.h src/weights/dtype.c src/weights/dtype.def src/weights/dtype.h \
	src/weights/format.c src/weights/format.h src/weights/half.c src/weights/half.h src/weights/index.c \
	src/weights/index.h src/weights/json.c src/weights/json.h src/weights/listing.c src/weights/listing.h \
	src/weights/non_finite.c src/weights/non_finite.h src/weights/nvfp4.c src/weights/nvfp4.h \
	src/weights/project.c src/weights/project.h src/weights/project_bands.c src/weights/project_config.c \
	src/weights/project_inside.h src/weights/project_like.c src/weights/project_plan.c \
	src/weights/project_stream.c src/weights/quantise.c src/weights/quantise.h src/weights/renaming.c \
	src/weights/arithmetic.h src/weights/renaming.h src/weights/rounding.c src/weights/rounding.h src/weights/rounding_x86.c \
	src/weights/requantise.c src/weights/rule.c src/weights/rule.h \
	src/weights/safetensors.c src/weights/safetensors.h src/weights/safetensors_write.c src/weights/selection.c \
	src/weights/selection.h src/weights/slicing.c src/weights/slicing.h

EXTRA_DIST += src/weights/README
