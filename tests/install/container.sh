#!/bin/bash
# container.sh TARBALL: builds contrib/container/Containerfile from it with buildah, on a minimal Debian 12 in place of the
# registry's image; holds the pod against the schema of Kubernetes; and runs the pod's test with the daemon of the image.
# CUDA=no: without the kernels. BARE, KEEP: root.sh.
set -euo pipefail
. "$(dirname "$0")/root.sh"

begin container
install_packages "$CONTAINER_PACKAGES"
/usr/bin/python3 -m venv "$work/venv"
step validator "$work/venv/bin/pip" install --no-compile kubernetes-validate
step schema "$work/venv/bin/kubernetes-validate" --strict "$top"/contrib/container/*.yaml
cat "$work/schema.log"

# Needs neither a container runtime nor mounts that outlive it.
export BUILDAH_ISOLATION=chroot
buildah=(buildah --root "$work/images" --runroot "$work/run" --storage-driver vfs)
new_root "$work/base"
[ -z "${SHORT:-}" ] || echo "APPEND CFLAGS -O0 -g0" >"$work/base/etc/dpkg/buildflags.conf"
base=$("${buildah[@]}" from scratch)
step add "${buildah[@]}" add "$base" "$work/base" /
step base "${buildah[@]}" commit --rm "$base" base
tar -xf "$1" -C "$work"
step image env -C "$work"/godwit-*/ "${buildah[@]}" build --pull-never --build-arg BASE=localhost/base \
	--build-arg "CUDA=${CUDA:-yes}" -f contrib/container/Containerfile -t godwit .
container=$("${buildah[@]}" from --pull-never godwit)
step user "${buildah[@]}" run "$container" sh -exc '[ "$(id -un):$(id -gn)" = godwit:godwit ]; test -w /var/lib/godwit; godwitd --check'
IMAGE=$("${buildah[@]}" mount "$container") "$top/contrib/container/test_pod.py"
