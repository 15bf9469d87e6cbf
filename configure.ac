AC_PREREQ([2.71])
AC_INIT([godwit], [0.6.0])
AC_CONFIG_SRCDIR([src/base/err.def])
AC_CONFIG_AUX_DIR([build-aux])
AC_CONFIG_HEADERS([config.h])
AM_INIT_AUTOMAKE([1.16 foreign subdir-objects no-dist-gzip dist-xz -Wall -Wno-portability])
AM_SILENT_RULES([yes])

AC_PROG_CC
AC_PROG_CXX
dnl Autoconf 2.71 takes a compiler of C++20 for one without C++11. Other programs read CXX too, and expect only a name.
CXX=${CXX% -std=gnu++11}
AC_USE_SYSTEM_EXTENSIONS
AM_PROG_AS
AM_PROG_AR
LT_INIT([disable-static])
PKG_PROG_PKG_CONFIG

dnl The source is C23. A cross compiler may be one release older, as the one for the aarch64 wheel is, and clang builds the fuzzers.
gw_oldest_gcc=16
AS_IF([test "$host" != "$build"], [gw_oldest_gcc=15])
AC_MSG_CHECKING([whether $CC is GCC $gw_oldest_gcc or clang 22, or later])
AC_COMPILE_IFELSE([AC_LANG_SOURCE([[#if __GNUC__ < $gw_oldest_gcc && __clang_major__ < 22
#error The compiler is too old.
#endif]])],
	[AC_MSG_RESULT([yes])],
	[AC_MSG_RESULT([no])
	 AC_MSG_ERROR([Godwit needs GCC $gw_oldest_gcc or later, but $CC is older. Set CC and CXX to a newer one, or unset them
and run this in the source tree to install GCC from conda-forge: . tools/packages.sh && use_gcc])])
dnl Since release 15, GCC's initialisers leave the rest of a union undefined, and such bytes must never reach a peer or a disk.
AC_COMPILE_IFELSE([AC_LANG_SOURCE([[#ifdef __clang__
#error clang clears the whole union.
#endif]])], [AC_SUBST([UNION_CFLAGS], [-fzero-init-padding-bits=unions])])

dnl Before glibc 2.34, these are not in libc itself.
AC_SEARCH_LIBS([pthread_create], [pthread])
AC_SEARCH_LIBS([dlopen], [dl])
AC_SEARCH_LIBS([shm_open], [rt])

dnl contrib/python/backend/godwit_build.py reads these versions, so that pip can refuse before it builds anything.
PKG_CHECK_MODULES([SODIUM], [libsodium >= 1.0.18])
PKG_CHECK_MODULES([ZSTD], [libzstd >= 1.5])
# Python packages bring other releases of libzstd into a trainer's process. The shared library's internal calls can then
# reach another copy, which crashes. So libgodwit.so has a private copy, if the static library can be linked into it.
AC_MSG_CHECKING([whether libgodwit.so can have its own copy of libzstd])
gw_saved_LIBS=$LIBS
LIBS="-shared -fPIC $($PKG_CONFIG --libs-only-L libzstd) -l:libzstd.a -Wl,--exclude-libs,libzstd.a,-z,text"
AC_LINK_IFELSE([AC_LANG_SOURCE([[void ZSTD_compress(void), ZSTD_decompress(void), use(void);
		void use(void) { ZSTD_compress(); ZSTD_decompress(); }]])],
	[AC_MSG_RESULT([yes]); ZSTD_PRIVATE_LIBS="$($PKG_CONFIG --libs-only-L libzstd) -Wl,-l:libzstd.a"],
	[AC_MSG_RESULT([no]); ZSTD_PRIVATE_LIBS=$ZSTD_LIBS])
LIBS=$gw_saved_LIBS
AC_SUBST([ZSTD_PRIVATE_LIBS])
PKG_CHECK_MODULES([CHECKSUMS], [libxxhash >= 0.8 zlib >= 1.2.9])
PKG_CHECK_MODULES([ZMQ], [libzmq >= 4.3.4])
PKG_CHECK_MODULES([MSGPACK], [msgpack], [], [PKG_CHECK_MODULES([MSGPACK], [msgpack-c])])
PKG_CHECK_MODULES([INIH], [inih])
PKG_CHECK_MODULES([JANSSON], [jansson >= 2.13])
PKG_CHECK_MODULES([CURL], [libcurl >= 7.85])
PKG_CHECK_MODULES([EXPAT], [expat >= 2.4])
PKG_CHECK_MODULES([CHECK], [check >= 0.15], [have_check=yes], [have_check=no])
AM_CONDITIONAL([HAVE_CHECK], [test "$have_check" = yes])

AC_ARG_WITH([sanitizer],
  [AS_HELP_STRING([--with-sanitizer=LIST], [build with -fsanitize=LIST (address,undefined or thread)])],
  [], [with_sanitizer=no])
SANITIZE_FLAGS=
AS_IF([test "$with_sanitizer" != no],
  [SANITIZE_FLAGS="-fsanitize=$with_sanitizer -fno-omit-frame-pointer -fno-sanitize-recover=all"])
AC_SUBST([SANITIZE_FLAGS])
AM_CONDITIONAL([SANITIZED], [test "$with_sanitizer" != no])
AS_IF([test "$with_sanitizer" != no], [AC_DEFINE([GW_SANITIZED], [1], [a sanitizer is built in; it makes system calls of its own])])

dnl CUDA: nvcc makes a fatbin that is embedded; nothing is linked, the driver is loaded at run time.
AC_ARG_WITH([cuda], [AS_HELP_STRING([--with-cuda=auto|yes|no], [build the CUDA device (default: auto; yes: for sm_80, sm_90 and sm_100, or fail)])],
  [], [with_cuda=auto])
AC_ARG_VAR([NVCC], [the CUDA compiler])
AC_ARG_VAR([NVCC_CCBIN], [the C++ compiler for nvcc, which may have to be older than CXX])
AC_ARG_VAR([NVRTC_PYTHON], [a Python with the packages that gpu/nvrtc.py names, which then compiles the kernels in place of nvcc])
AS_IF([test "$with_cuda" = no || test -n "$NVRTC_PYTHON"], [NVCC=], [AC_PATH_PROG([NVCC], [nvcc], [], [$PATH:/usr/local/cuda/bin])])
AS_IF([test "$with_cuda" = yes && test -z "$NVCC$NVRTC_PYTHON"], [AC_MSG_ERROR([--with-cuda=yes, but nvcc was not found])])
dnl Machine code for those of these that nvcc knows, and PTX of the last one for all later.
NVCC_TARGETS=
NVCC_VERSION=0
gw_archs=
gw_release=
AS_IF([test -n "$NVCC"],
  [gw_known=`"$NVCC" --list-gpu-arch`
   for gw_arch in 80 90 100; do
     AS_CASE(["$gw_known"], [*compute_$gw_arch*],
       [NVCC_TARGETS="$NVCC_TARGETS -gencode arch=compute_$gw_arch,code=sm_$gw_arch"
        gw_archs="$gw_archs $gw_arch"
        gw_last=$gw_arch])
   done
   AS_IF([test "$with_cuda" = yes && test "$gw_archs" != " 80 90 100"],
     [AC_MSG_ERROR([--with-cuda=yes, but $NVCC knows only$gw_archs of sm_80, sm_90 and sm_100])])
   AS_IF([test -z "$NVCC_TARGETS"], [AC_MSG_ERROR([$NVCC knows none of sm_80, sm_90, sm_100; --with-cuda=no builds without])])
   NVCC_TARGETS="$NVCC_TARGETS -gencode arch=compute_$gw_last,code=compute_$gw_last"
   dnl nvcc refuses a host compiler that is newer than itself. That compiler only preprocesses the kernels.
   AC_MSG_CHECKING([for a C++ compiler that nvcc accepts])
   echo '#include <stdint.h>' >conftest.cu
   NVCC_HOST=
   for gw_host in "$NVCC_CCBIN" g++ g++-15 g++-14 g++-13 g++-12 /usr/bin/g++; do
     AS_IF([test -n "$gw_host" && "$NVCC" -ccbin "$gw_host" -std=c++20 -E conftest.cu >/dev/null 2>&AS_MESSAGE_LOG_FD],
       [NVCC_HOST=$gw_host; break])
   done
   rm -f conftest.cu
   AC_MSG_RESULT([${NVCC_HOST:-none}])
   AS_IF([test -z "$NVCC_HOST"],
     [AC_MSG_ERROR([$NVCC must be of CUDA 12 or later, and needs a g++ that it supports. Set NVCC_CCBIN to one,
or use --with-cuda=no])])
   gw_release=`"$NVCC" --version | sed -n 's/.*release \([[0-9]]*\.[[0-9]]*\),.*/\1/p'`
   AS_IF([test -z "$gw_release"], [AC_MSG_ERROR([$NVCC --version does not name a release of CUDA])])],
  [test "$with_cuda" != no && test -n "$NVRTC_PYTHON"],
  [gw_release=`"$NVRTC_PYTHON" "$srcdir/gpu/nvrtc.py" --release` || AC_MSG_ERROR([$NVRTC_PYTHON cannot load NVRTC])])
AS_IF([test -n "$gw_release"],
  [gw_major=${gw_release%.*}
   NVCC_VERSION=$((gw_major * 1000 + ${gw_release@%:@*.} * 10))])
AC_SUBST([NVCC_HOST])
AC_SUBST([NVCC_TARGETS])
AC_SUBST([NVCC_VERSION])
AM_CONDITIONAL([HAVE_KERNELS], [test -n "$gw_release"])
AM_CONDITIONAL([HAVE_NVCC], [test -n "$NVCC"])

AC_CHECK_HEADERS([linux/memfd.h])
AC_ARG_VAR([PANDOC], [pandoc, which converts the manual pages from Markdown])
AC_PATH_PROG([PANDOC], [pandoc])
AS_IF([test "$cross_compiling" = yes], [gw_manual="not built, because this is a cross build"],
  [test -z "$PANDOC"], [gw_manual="not built, because pandoc was not found"],
  [! "$PANDOC" --from=commonmark+definition_lists --lua-filter="$srcdir/tools/man/style.lua" </dev/null >&AS_MESSAGE_LOG_FD 2>&1],
  [gw_manual="not built, because they need pandoc 2.17 or later"],
  [gw_manual=built])
AM_CONDITIONAL([BUILD_MANUAL], [test "$gw_manual" = built])
AC_SUBST([WARN_CFLAGS], ["-Wall -Wextra -Wpedantic -Wconversion -Wshadow -Wstrict-prototypes -Wmissing-prototypes"])
AC_SUBST([WARN_CXXFLAGS], ["-Wall -Wextra"])
AC_PATH_PROG([PYTHON3], [python3], [/usr/bin/python3], [/usr/bin:$PATH])

AC_CONFIG_FILES([Makefile src/lib/godwit.pc])
AC_OUTPUT
AS_ECHO([])
AS_ECHO(["  compiler: $CC ($CFLAGS)"])
AS_ECHO(["  sanitizer: $with_sanitizer"])
AS_IF([test -n "$gw_release"],
  [AS_ECHO(["  CUDA: ${NVCC:-NVRTC} ($gw_release); the kernels need a driver for CUDA $gw_major.0 or later"])],
  [AS_ECHO(["  CUDA: not built"])])
AS_IF([test "$NVCC_VERSION" -ge 13000],
  [AS_ECHO(["        Drivers for CUDA 12 (525 to 575) cannot load them. To support those, set NVCC to an nvcc 12.8, or NVRTC_PYTHON=python3."])])
AS_ECHO(["  manual pages: $gw_manual"])
AS_IF([test "$have_check" = no], [AS_ECHO(["  libcheck: missing; make check needs it"])])
