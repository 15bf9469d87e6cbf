#!/bin/bash
# Inside the root that packages.sh makes: installs the packages, uses each, removes and purges them.
set -Eeuo pipefail
trap 'echo "FAILED at line $LINENO"; tail -n 20 /story/*.log' ERR
cd /story

install_these() {
	apt-get install -y --no-install-recommends "$@"
}

until_true() {
	timeout 60 sh -c "until $1; do sleep 0.1; done" >/dev/null 2>&1
}

as_godwit=(setpriv --reuid godwit --regid godwit --clear-groups)

apt-get update
install_these ./godwit_*.deb ./godwitd_*.deb
[ "$(stat -c '%U %a' /var/lib/godwit)" = "godwit 750" ]
systemd-analyze verify --man=no godwitd.service godwit-sign.service
[ "$(systemctl is-enabled godwitd || true)" = disabled ]
ls /usr/share/man/man{1/godwit.1,5/godwit.conf.5,8/godwitd.8}.gz /usr/share/bash-completion/completions/godwit
echo "- daemon and tool install, with user, folders, manual pages and units, which are not enabled"

# Loopback is shared with the machine around.
net=127.255.$((RANDOM % 256))
godwit mesh init keys --policy my-model
install -d -o godwit trainer /run/godwit
install -o godwit keys/root.v1 trainer/root
install -o godwit -m 600 keys/release-my-model.key trainer/
key=$("${as_godwit[@]}" godwit keygen -o trainer/host.key --json | grep -Po '"curve": *"\K[^"]+')
cat >trainer.conf <<END
[host]
name = trainer
region = eu
state = /story/trainer
run = /story/trainer
[network]
control = $net.1:7601
bulk = $net.1:7602
join = $net.1:7603
[monitor]
listen = $net.1:7600
[publish]
policy = my-model
release_key = /story/trainer/release-my-model.key
END
cat >/etc/godwit/godwit.conf <<END
[host]
name = us-1
region = us
island = us-1
[network]
control = $net.2:7601
bulk = $net.2:7602
[monitor]
listen = $net.2:7600
[serve]
policy = my-model
END
godwit mesh invite --dir keys --roles seed,relay,join -o trainer.token
godwit mesh invite --dir keys --bootstrap "$net.1:7603=$key" --region us -o us.token
"${as_godwit[@]}" godwitd --config trainer.conf --join - <trainer.token 2>trainer.log &
until_true 'test -S trainer/control.sock'
"${as_godwit[@]}" godwitd --join - <us.token 2>island.log &
godwit seed publish /story/v0 --run trainer
current=/var/lib/godwit/checkpoints/my-model/CURRENT
until_true "test -e $current"
diff -r v0 $current/
echo "- a version goes from one host to another"

install_these ./libgodwit0_*.deb ./python3-godwit_*.deb
python3 -c 'import godwit_client'
"${as_godwit[@]}" python3 example.py /run/godwit/godwitd.sock $current >engine.log 2>&1 &
godwit seed publish /story/v1 --run trainer
godwit wait --version 1 --timeout 60
echo "- an engine in Python attaches and serves the next one"
kill $(jobs -p)
wait

install_these ./libgodwit-dev_*.deb gcc libc6-dev pkg-config
printf '#include <godwit.h>\n#include <stdio.h>\nint main(void) { return puts(godwit_library_version()) < 0; }\n' >version.c
gcc -Wall -Werror version.c $(pkg-config --cflags --libs godwit) -o version
[ "$(./version)" = "$(pkg-config --modversion godwit)" ]
echo "- a program in C builds by pkg-config and runs"

all="godwit godwitd libgodwit0 libgodwit-dev python3-godwit"
dpkg --install godwitd_*.deb
dpkg --remove $all
[ -e /var/lib/godwit/host.key ]
rm /etc/godwit/godwit.conf
dpkg --purge $all
find /etc /usr /var -name '*godwit*' ! -name godwit-bare >left.log
[ ! -s left.log ]
echo "- installing again and removing keep the host's key; purging leaves no file"
