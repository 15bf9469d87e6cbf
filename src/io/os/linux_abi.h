/*
 * The parts of Linux's interface that are newer than the headers of glibc 2.28 and Linux 4.18. The wheels are built
 * with those headers, but run on later systems, whose C library makes the newer calls. x86_64 and aarch64 number all of
 * them alike.
 */
#ifndef GW_IO_OS_LINUX_ABI_H
#define GW_IO_OS_LINUX_ABI_H

#include <fcntl.h>
#include <sys/syscall.h>

#ifndef F_SEAL_FUTURE_WRITE
#define F_SEAL_FUTURE_WRITE 0x0010
#endif

#ifndef SYS_pidfd_open
#define SYS_pidfd_open 434
#endif
#ifndef SYS_clone3
#define SYS_clone3 435
#endif
#ifndef SYS_close_range
#define SYS_close_range 436
#endif
#ifndef SYS_pidfd_getfd
#define SYS_pidfd_getfd 438
#endif
#ifndef SYS_faccessat2
#define SYS_faccessat2 439
#endif
#ifndef SYS_epoll_pwait2
#define SYS_epoll_pwait2 441
#endif
#ifndef SYS_futex_waitv
#define SYS_futex_waitv 449
#endif

#endif
