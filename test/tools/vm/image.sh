#!/bin/bash
# Assembles a virtual machine from Debian packages, caches it outside the checkout, and prints the path of its directory.
# That holds the suite's kernel as vmlinuz, and an initramfs with its modules and the tests' tools as root.cpio.
# The packages are only unpacked, and apt uses a state of its own, so nothing is installed on the host.
#
#   image.sh amd64|arm64 SUITE
set -euo pipefail
unset CDPATH
arch=${1:?usage: image.sh ARCH SUITE} suite=${2:?usage: image.sh ARCH SUITE}
image=$("$(dirname "$0")/../cache.sh")/vm-$arch-$suite-$(cksum <"$0" | cut -d' ' -f1)
PATH=$PATH:/usr/sbin:/sbin # for depmod

# use_suite SUITE sets the options in $apt. It tries the host's own Debian mirror, and then Debian's public ones.
# A suite moves to the archive some time after its end of life.
use_suite() {
	local state=$work/apt-$1 mirror
	mkdir -p "$state"/{lists,archives}/partial
	touch "$state/status"
	apt=(-qq -o Dir::State="$state" -o Dir::State::status="$state/status" -o Dir::Cache="$state"
		-o Dir::Etc::SourceList="$state/sources.list" -o Dir::Etc::SourceParts=-
		-o APT::Architecture="$arch" -o APT::Architectures="$arch" -o APT::Sandbox::User="$(id -un)" -o Acquire::Languages=none)
	# shellcheck disable=SC2016 # apt expands the field
	for mirror in $(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | sed -n 1p) http://{deb,archive}.debian.org/debian; do
		echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror $1 main" >"$state/sources.list"
		if apt-get "${apt[@]}" update --error-on=any; then return; fi
	done
	echo "No mirror serves Debian $1. Check the network and apt's proxy settings." >&2
	return 1
}

assemble() {
	local root=$work/root kernel deb
	mkdir -p "$root" "$work/image"

	# The tools come from one suite for all kernels, because the tests compare with their output.
	use_suite bookworm
	apt-get "${apt[@]}" install --download-only --no-install-recommends busybox kmod netbase ipset iproute2 conntrack nftables
	for deb in "$work"/apt-bookworm/archives/*.deb; do
		dpkg-deb --fsys-tarfile "$deb" | tar -x -C "$root" --exclude ./usr/share --exclude '*/gconv' --exclude '*/perl*'
	done

	use_suite "$suite"
	kernel=$(apt-cache "${apt[@]}" -q=0 depends "linux-image-$arch" | sed -n 's/.*Depends: linux-image-\([0-9]\)/\1/p')
	(cd "$work" && apt-get "${apt[@]}" download "linux-image-$kernel")
	dpkg-deb --fsys-tarfile "$work"/linux-image-*.deb |
		tar -x -C "$root" --wildcards './boot/vmlinuz-*' '*/modules.*' '*/kernel/net/*' '*/kernel/lib/*' '*/kernel/crypto/*' \
			'*/veth.ko*' '*/macvlan.ko*'
	mv "$root/boot/vmlinuz-$kernel" "$work/image/vmlinuz"
	depmod -b "$root" "$kernel"
	(cd "$root" && find . | cpio --quiet -o -H newc -R 0:0) >"$work/image/root.cpio"
}

if [ ! -d "$image" ]; then
	echo "Downloading Debian $suite's kernel for $arch. It will be cached in $image." >&2
	work=$image.$$
	trap 'rm -rf "$work"' EXIT
	trap 'exit 1' INT TERM
	assemble >&2
	[ -d "$image" ] || mv "$work/image" "$image" # a concurrent call may have finished first
fi
echo "$image"
