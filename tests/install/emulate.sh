#!/bin/bash
# Usage: emulate.sh COMMAND [ARGUMENT…]
#
# Runs the command as root of new user and mount namespaces, in which qemu runs every aarch64 program. Unless the machine has
# registered qemu itself, that needs Linux 6.7, which gives each user namespace a binfmt_misc of its own.
set -eu
registry=/proc/sys/fs/binfmt_misc
[ "$1" = --inside ] || exec unshare --map-root-user --mount "$0" --inside "$@"
shift
if ! [ -e $registry/qemu-aarch64 ]; then
	if ! mount -t binfmt_misc binfmt_misc $registry; then
		echo "SKIP: running aarch64 programs needs Linux 6.7 with binfmt_misc, or qemu registered with the kernel"
		exit 77
	fi
	cat /usr/lib/binfmt.d/qemu-aarch64.conf >$registry/register
fi
exec "$@"
