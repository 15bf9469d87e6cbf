#!/bin/bash
# enter.sh DIR [COMMAND…]: runs it, or a shell, with that folder as the root. Its mounts and processes are in namespaces of
# their own and end with it. Not chroot: tests inside make namespaces and start a systemd, for which / must be a real root.
set -eu
[ $$ = 1 ] || exec unshare --mount --pid --uts --fork --kill-child "$0" "$@"
root=$(realpath "$1")
shift
mount --bind "$root" "$root"
cd "$root"
mount -t proc proc proc
mount --rbind /sys sys
mount -t tmpfs -o mode=755 tmpfs run
mount -t tmpfs -o mode=755 tmpfs dev
mkdir dev/{net,pts,shm} run/before
for d in null zero full random urandom tty net/tun; do
	[ ! -e "/dev/$d" ] || { touch "dev/$d" && mount --bind "/dev/$d" "dev/$d"; }
done
mount -t tmpfs tmpfs dev/shm
mount -t devpts -o newinstance,ptmxmode=666 devpts dev/pts
ln -s pts/ptmx /proc/self/fd dev/
ln -s fd/0 dev/stdin
ln -s fd/1 dev/stdout
ln -s fd/2 dev/stderr
pivot_root . run/before
umount -l /run/before

mapfile -t network < <(env | grep -iE '^((https?|no)_proxy|PIP_(INDEX_URL|TRUSTED_HOST|DEFAULT_TIMEOUT))=')
# No exec: this shell stays, to reap orphans.
env -i HOME=/root LANG=C.UTF-8 PATH=/usr/sbin:/usr/bin DEBIAN_FRONTEND=noninteractive "${network[@]}" "${@:-bash}"
exit
