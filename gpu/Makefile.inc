noinst_LTLIBRARIES += libgw_gpu.la
libgw_gpu_la_SOURCES = gpu/calls.c gpu/cuda.c gpu/cuda.h gpu/driver.c gpu/driver.h gpu/inside.h gpu/kernels.h gpu/lists.c \
	gpu/find.c gpu/find.h gpu/find_inside.h gpu/find_memory.c gpu/kept.c gpu/memory.c gpu/reads.c gpu/share.c gpu/tiles.c gpu/windows.c

KERNELS = gpu/convert.hh gpu/decode.cu gpu/device.h gpu/find.cu gpu/kept.cu gpu/kernels.cu gpu/layout.h gpu/overwrite.cu \
	gpu/keys.hh gpu/places.hh gpu/runs.hh gpu/stack.hh gpu/survey.cu gpu/tile.hh gpu/warp.h

if HAVE_KERNELS
# The kernels travel inside the library, for the architectures that configure found and as PTX for later ones.
libgw_gpu_la_SOURCES += gpu/image.S

AM_CCASFLAGS = -DGW_NVCC_VERSION=$(NVCC_VERSION)

KERNEL_INPUTS = config.status $(KERNELS) gpu/kernels.h src/patch/device/apply.h src/patch/device/layout.h src/patch/device/list.h \
	src/patch/assemble/found.h src/weights/arithmetic.h

if HAVE_NVCC
# C++20 is the newest standard of CUDA 12.
NVCC_LANGUAGE = -ccbin '$(NVCC_HOST)' -std=c++20

gpu/image.lo: gpu/kernels.fatbin gpu/driver_check.stamp

gpu/driver_check.stamp: gpu/driver_check.cc gpu/driver.h config.status
	$(AM_V_GEN)$(MKDIR_P) gpu && $(NVCC) -c -Wno-deprecated-gpu-targets $(NVCC_LANGUAGE) -I$(top_srcdir)/src -I$(top_srcdir) \
		-o $@ $(top_srcdir)/gpu/driver_check.cc

# Uncompressed, because drivers before 550 cannot read all of the formats that nvcc compresses to.
# A fused multiply-add would round differently from the host's quantisers.
gpu/kernels.fatbin: $(KERNEL_INPUTS)
	$(AM_V_GEN)$(MKDIR_P) gpu && $(NVCC) -fatbin --no-compress -fmad=false $(NVCC_LANGUAGE) -I$(top_srcdir)/src -I$(top_srcdir) \
		$(NVCC_TARGETS) -o $@ $(top_srcdir)/gpu/kernels.cu
else
gpu/image.lo: gpu/kernels.fatbin

gpu/kernels.fatbin: $(KERNEL_INPUTS) gpu/nvrtc.py
	$(AM_V_GEN)$(MKDIR_P) gpu && '$(NVRTC_PYTHON)' $(top_srcdir)/gpu/nvrtc.py $@
endif

CLEANFILES += gpu/driver_check.stamp gpu/kernels.fatbin
else
libgw_gpu_la_SOURCES += gpu/image_none.c
endif

EXTRA_DIST += $(KERNELS) gpu/README gpu/driver_check.cc gpu/emu.h gpu/nvrtc.py
