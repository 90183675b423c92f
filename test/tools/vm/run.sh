#!/bin/bash
# Runs the tests of the kernel tables on other Linux kernels and architectures, under QEMU's software emulation.
# Arguments are passed to the test binaries, and must not contain spaces.
#
#   run.sh [-test.run=NAME]
set -euo pipefail
unset CDPATH
cd "$(dirname "$0")/../../.."
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
trap 'exit 1' INT TERM

flags="$*"
packages=(./dataplane ./dataplane/{bpfmap,conntrack,ipset,internal/nfnetlink})
# These stress tests take too long under emulation.
slow='TestMapConcurrentWriter|TestConntrackConcurrentWriter|TestIPSetConcurrentWriter|TestNewerEntryIsNeverMissing|TestLargeMap'

# boot ARCH SUITE SKIP runs the tests that do not match SKIP on the kernel of a Debian suite.
boot() {
	local arch=$1 suite=$2 skip=$3 image qemu console
	local guest=$dir/$arch-$suite
	image=$(test/tools/vm/image.sh "$arch" "$suite")

	echo "Compiling the tests for $arch." >&2
	GOOS=linux GOARCH=$arch go test -c -vet=off -tags=grpcnotrace,kernel -ldflags '-s -w' -o "$guest/tests/" "${packages[@]}"
	cp test/tools/vm/init "$guest"
	echo "-test.skip=$skip $flags" >"$guest/flags"
	# The kernel unpacks concatenated archives into one file system.
	{ cat "$image/root.cpio" && (cd "$guest" && find . -mindepth 1 | cpio --quiet -o -H newc -R 0:0); } >"$guest.cpio"

	case $arch in
	amd64) qemu=(qemu-system-x86_64 -cpu qemu64) console=ttyS0 ;;
	arm64) qemu=(qemu-system-aarch64 -M virt -cpu cortex-a72) console=ttyAMA0 ;;
	esac
	timeout --foreground 30m "${qemu[@]}" -accel tcg -m 2G -nic none -display none -monitor none -serial stdio -no-reboot \
		-kernel "$image/vmlinuz" -initrd "$guest.cpio" \
		-append "console=$console loglevel=3 panic=-1 mitigations=off cryptomgr.notests no_timer_check" </dev/null |
		sed -u 's/\r//' | tee "$guest.log"
	# QEMU's exit status says nothing about the guest.
	grep -qx 'All tests passed.' "$guest.log" || failed="$failed $arch/$suite"
}

failed=
# Linux 5.10. The first two tests need Linux 5.11 and 5.14, as docs/reference/guarantees.md describes. The third uses
# BPF without capabilities, which this kernel's configuration forbids.
boot amd64 bullseye "$slow|^TestLookup$/^swapped$|^TestUpdateDuringRemoval$|^TestMapPermissions$"
# Linux 6.1.
boot arm64 bookworm "$slow"

if [ -n "$failed" ]; then
	echo "FAILED:$failed" >&2
	exit 1
fi
