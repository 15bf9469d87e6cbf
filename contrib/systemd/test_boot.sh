#!/bin/bash
# The unit under a real systemd: one of its own, in namespaces, on a copy of this machine's files that is gone afterwards.
# Keys and the token come as credentials; a version is published; an engine of another user attaches and follows; the daemon is
# reloaded, killed and started again. Skipped, saying why, where nobody may make namespaces.
#   contrib/systemd/test_boot.sh          KEEP=1 prints all that was said, also when it went well
set -eu
here=$(realpath "$0")
top=$(realpath "${top_srcdir:-$(dirname "$here")/../..}")
build=$(realpath "${top_builddir:-.}")

skip() {
	echo "SKIP: $*"
	exit 77
}

# --- on this machine ---

# The hierarchies that systemd needs: of version 2, or version 1 with a named one for systemd beside it.
hierarchies() {
	awk '$3 == "cgroup2" || $4 ~ /name=systemd/ {print $2}' /proc/mounts
}

clean_up() {
	local h
	for h in $(hierarchies); do
		[ ! -d "$h/godwit-$$" ] || find "$h/godwit-$$" -depth -type d -exec rmdir {} + 2>/dev/null || true
	done
	rm -rf "$work"
}

outside() {
	local status=0 h
	[ "$(id -u)" = 0 ] || skip "only root can start a systemd"
	[ -x /lib/systemd/systemd ] || skip "systemd is not installed"
	[ -n "$(hierarchies)" ] || skip "no control groups here"
	unshare --mount --pid --fork --cgroup --net --uts --ipc true 2>/dev/null || skip "the kernel lets nobody make namespaces"
	work=$(mktemp -d)
	trap clean_up EXIT
	mkdir "$work/root"
	for h in $(hierarchies); do
		mkdir "$h/godwit-$$" 2>/dev/null || skip "control groups cannot be made in $h"
	done
	: >"$work/log"
	# In control groups of its own, which it takes for the root.
	timeout -k 5 120 bash -c 'for h in $3; do echo $$ >$h/$4/cgroup.procs; done
		exec unshare --mount --pid --fork --kill-child --cgroup --net --uts --ipc "$1" root "$2"' \
		- "$here" "$work" "$(hierarchies)" "godwit-$$" >"$work/boot" 2>&1 || true
	grep -qx 'all is well' "$work/log" || status=1
	if [ $status != 0 ] || [ -n "${KEEP:-}" ]; then
		cat "$work/boot" "$work/log"
	else
		grep '^- ' "$work/log"
	fi
	exit $status
}

# --- in the namespaces: a root folder, and systemd as the first process ---


make_root() {
	local work=$1 r=$1/root h at
	mount --make-rprivate /
	ip link set lo up
	mount -t tmpfs tmpfs "$r"
	mkdir "$r"/{new,work,all}
	mount -t overlay overlay -o "lowerdir=/,upperdir=$r/new,workdir=$r/work" "$r/all"
	r=$r/all
	mount -t proc proc "$r/proc"
	mount -o bind,ro "$r/proc/sys" "$r/proc/sys"
	mount -t sysfs -o ro sysfs "$r/sys"
	for h in $(hierarchies); do
		at=$r$h
		[ -d "$at" ] || { mount -t tmpfs -o mode=755 tmpfs "$r/sys/fs/cgroup" 2>/dev/null; mkdir -p "$at"; }
		case $h in
		*/systemd) mount -t cgroup -o none,name=systemd cgroup "$at" ;;
		*) mount -t cgroup2 cgroup2 "$at" ;;
		esac
	done
	mount -t tmpfs -o mode=755 tmpfs "$r/run"
	mount -t tmpfs tmpfs "$r/tmp"
	make_devices "$r/dev"
	install_all "$r" "$work"
	cd "$r"
	mkdir -p before
	pivot_root . before
	umount -l /before
	mount --make-rshared / # by which credentials reach a service
	# Not what could change the machine around it.
	exec env -i container=test PATH=/usr/sbin:/usr/bin:/sbin:/bin \
		setpriv --bounding-set -sys_module,-sys_time,-sys_boot,-sys_rawio,-syslog \
		/lib/systemd/systemd --unit=story.service --show-status=no --log-target=null
}

make_devices() {
	local d
	mount -t tmpfs -o mode=755 tmpfs "$1"
	for d in null zero full random urandom tty; do
		touch "$1/$d"
		mount --bind "/dev/$d" "$1/$d"
	done
	mkdir "$1/shm" "$1/pts"
	mount -t tmpfs tmpfs "$1/shm"
	mount -t devpts -o newinstance,ptmxmode=666 devpts "$1/pts"
	ln -s pts/ptmx "$1/ptmx"
	ln -s /proc/self/fd "$1/fd"
}

# As a package would, and what the story needs; of this machine's own services nothing starts.
install_all() {
	local r=$1 units=$1/etc/systemd/system engine=$build/tools/.libs/demo_engine
	rm -rf "$r"/{etc,lib,usr/lib}/systemd/system/*.wants
	[ -e "$engine" ] || engine=$build/tools/demo_engine
	install "$build/src/daemon/godwitd" "$r/usr/sbin/"
	install "$build/tools/godwit" "$engine" "$r/usr/bin/"
	cp "$build"/.libs/libgodwit.so.* "$r/usr/lib/"
	install -m 644 "$top"/contrib/systemd/*.service "$units/"
	install -m 644 "$top/contrib/systemd/sysusers.d/godwit.conf" "$r/usr/lib/sysusers.d/"
	install -m 644 "$top/contrib/systemd/tmpfiles.d/godwit.conf" "$r/usr/lib/tmpfiles.d/"
	mkdir -p "$r/story" "$r/log"
	mount --bind "$2" "$r/log"
	cp -r "$here" "$top/contrib/systemd/gpu.conf" "$top"/tests/data/lr1e-6/bf16/v[012] "$r/story/"
	echo 0123456789abcdef0123456789abcdef >"$r/etc/machine-id"
	mkdir "$units/godwitd.service.d"
	printf '[Service]\nStandardError=append:/log/daemon\nWatchdogSec=5\n' >"$units/godwitd.service.d/test.conf"
	# In a build with sanitizers, the leak check at exit calls ptrace, which the units' system call filter forbids.
	mkdir -p "$units/service.d"
	printf '[Service]\nEnvironment=ASAN_OPTIONS=detect_leaks=0\n' >"$units/service.d/sanitizer.conf"
	cat >"$units/engine.service" <<-'END'
		[Service]
		User=engine
		SupplementaryGroups=godwit
		RuntimeDirectory=engine
		ExecStart=/usr/bin/demo_engine --checkpoint /var/lib/godwit/checkpoints/my-model/CURRENT \
		    --socket /run/godwit/godwitd.sock --listen /run/engine/socket
		StandardOutput=append:/log/engine
		StandardError=append:/log/engine
	END
	cat >"$units/story.service" <<-'END'
		[Unit]
		DefaultDependencies=no
		[Service]
		Type=oneshot
		ExecStart=/bin/bash /story/test_boot.sh story
		ExecStopPost=/bin/systemctl exit --force --force
		StandardOutput=append:/log/log
		StandardError=append:/log/log
	END
}

# --- under systemd ---

until_true() {
	local what=$1 i
	shift
	for ((i = 0; i < 200; i++)); do
		! "$@" >/dev/null 2>&1 || return 0
		sleep 0.1
	done
	echo "not within 20 s: $what"
	return 1
}

serves() {
	godwit status --json | python3 -c "import json, sys; sys.exit(json.load(sys.stdin)['engine']['served'] != $1)"
}

shows() {
	systemctl show -p StatusText --value godwitd | grep "$1"
}

# started_again PID: another one runs in its place
started_again() {
	local now
	now=$(main_pid)
	[ "$now" != 0 ] && [ "$now" != "$1" ]
}

main_pid() {
	systemctl show -p MainPID --value godwitd
}

# A mesh of one host that publishes and serves; its secrets are where systemd looks for credentials.
prepare() {
	systemd-sysusers
	useradd --system engine
	systemd-tmpfiles --create godwit.conf
	godwit mesh init /root/keys --policy my-model >/dev/null
	install -o godwit /root/keys/root.v1 /var/lib/godwit/root
	install -d -m 700 /etc/credstore
	install -m 600 /root/keys/release-my-model.key /etc/credstore/godwit.release
	godwit mesh invite --dir /root/keys --region eu --roles seed,island -o /etc/credstore/godwit.token 2>/dev/null
	cat >/etc/godwit/godwit.conf <<-'END'
		[host]
		name = one
		region = eu
		island = one
		[network]
		control = 127.0.0.1:7601
		bulk = 127.0.0.1:7602
		[serve]
		policy = my-model
		group = yes
		[publish]
		policy = my-model
		release_key = /run/credentials/godwitd.service/godwit.release
	END
}

# flag NAME VALUE: what the kernel says of the daemon
flag() {
	grep -Pqx "$1:\t$2" "/proc/$(main_pid)/status" || { echo "not $1 $2:"; cat "/proc/$(main_pid)/status"; return 1; }
}

# The engine's user cannot do that.
refused() {
	! runuser -u engine -g godwit -- "$@" >/dev/null 2>&1
}

story() {
	local pid
	trap 'echo "FAILED at line $LINENO"; systemctl status godwitd godwit-sign engine; cat /log/daemon /log/engine' ERR
	set -E
	prepare
	systemctl start godwitd
	rm /etc/credstore/godwit.token
	flag NoNewPrivs 1
	flag Seccomp 2
	flag CapBnd 0000000000000000
	until_true "it has a status line" shows "1 of 1 members alive"
	echo "- it starts, joins by a token from systemd, is confined, and ready before it has any version"

	godwit seed publish /story/v0 --policy my-model 2>&1
	until_true "a checkpoint is there" test -e /var/lib/godwit/checkpoints/my-model/CURRENT
	systemctl start engine
	until_true "the engine serves version 0" serves 0
	godwit seed publish /story/v1 --policy my-model 2>&1
	until_true "the engine serves version 1" serves 1
	until_true "systemd shows that" shows "at version 1, newest 1"
	echo "- an engine of another user follows: $(shows .)"
	refused cat /var/lib/godwit/host.key
	refused godwit status
	echo "- who can neither read its keys nor give it orders"

	systemctl reload godwitd
	grep -q "configuration reloaded" /log/daemon
	pid=$(main_pid)
	echo 'no_such_key = 1' >>/etc/godwit/godwit.conf
	! systemctl reload godwitd || false
	grep -q no_such_key /log/daemon
	[ "$(main_pid)" = "$pid" ]
	sed -i /no_such_key/d /etc/godwit/godwit.conf
	echo "- a reload with a mistake fails and names the key; the daemon goes on"
	kill -SEGV "$pid"
	until_true "it was started after its crash" started_again "$pid"
	until_true "the engine is back" serves 1
	pid=$(main_pid)
	kill -STOP "$pid"
	until_true "it was started after it stood still" started_again "$pid"
	until_true "the engine is back" serves 1
	echo "- it is reloaded; when it crashed, or stands still, it is started again as the member that it was"

	sed -i 's|^release_key = .*|release_key = /run/godwit-sign/socket|' /etc/godwit/godwit.conf
	mv /etc/credstore/godwit.release /etc/credstore/godwit.sign
	systemctl start godwit-sign
	systemctl restart godwitd
	godwit seed publish /story/v2 --policy my-model 2>&1
	until_true "the engine serves version 2" serves 2
	test -e /run/credentials/godwit-sign.service/godwit.sign
	! nsenter -t "$(main_pid)" -m test -e /run/credentials/godwit-sign.service/godwit.sign || false
	echo "- the release key can be with another service, whose credentials godwitd does not see"

	cp /story/gpu.conf /etc/systemd/system/godwitd.service.d/
	ln -s /dev/null /etc/systemd/system/modprobe@nvidia_uvm.service
	systemctl daemon-reload
	systemctl restart godwitd
	until_true "the engine is back" serves 2
	systemctl stop godwitd
	[ "$(systemctl show -p Result --value godwitd)" = success ]
	echo "- it starts as a unit for GPUs too, and stops when it is told to"
	echo "all is well"
}

case ${1:-} in
root) make_root "$2" ;;
story) story ;;
*) outside ;;
esac
