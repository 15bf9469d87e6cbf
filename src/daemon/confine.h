/*
 * What godwitd gives up before it reads the first byte from outside, so that whoever takes it over gets little: the
 * system calls that it has no use for (syscalls.def). The key host.seccomp says whether.
 *
 * A call that is not in the table ends the process with SIGSYS, and the log has its number. An error would be milder,
 * but libraries pass over errors, and then something is quietly not done. This daemon may be killed at any moment
 * anyhow: its service manager starts it anew from its disk, and engines compute on meanwhile. Only calls younger than
 * the table fail with ENOSYS, as they do on an older kernel, so that a newer C library finds another way instead of
 * dying. The few that NVIDIA's driver may make, and that the daemon must not be able to, fail with EPERM.
 */
#ifndef GW_DAEMON_CONFINE_H
#define GW_DAEMON_CONFINE_H

#include "base/err.h"

/* For this process, all its threads and children, for good. GW_EUNSUP where the kernel, the processor or this build has
 * no such filter. */
int gw_confine(struct gw_diag *why);

#endif
