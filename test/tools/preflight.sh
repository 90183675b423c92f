#!/bin/sh
# Checks the prerequisites of a build or test run before it starts:
#
#   preflight.sh [linux] [go] [cc] [make] [promtool] [chromium] [ipset] [conntrack] [iptables] [nft] [containerd] [ip] [root] [wine] [buildah] [registry] [bpftool] [qemu]
#
# As root on Debian or Ubuntu it installs the missing packages. Otherwise it prints a command that provides them.
set -eu
unset CDPATH
cd "$(dirname "$0")/../.."
missing=   # Debian package names
failed=

want=$(awk '$1 == "go" { split($2, v, "."); print v[1] "." v[2]; exit }' go.mod)

need_linux() {
	if [ "$(uname)" != Linux ]; then
		echo "The tests require Linux, but this system is $(uname). Run them in a virtual machine or a container, for example:" >&2
		echo "  docker run --rm -it -v \"\$PWD\":/src -w /src golang:$want make test" >&2
		failed=1
	fi
}

need_go() {
	if ! command -v go >/dev/null; then
		echo "Go $want or newer is missing: see https://go.dev/doc/install." >&2
		failed=1
		return
	fi
	# An older Go may switch to the toolchain that go.mod requires, and then reports that version.
	if ! have=$(go env GOVERSION 2>&1); then
		echo "Go $want or newer is required (https://go.dev/doc/install), but \"go env\" failed: $have" >&2
		failed=1
		return
	fi
	if ! echo "${have##*go} $want" | awk '{ split($1, h, "."); split($2, w, ".")
		exit !(h[1] + 0 > w[1] + 0 || (h[1] + 0 == w[1] + 0 && h[2] + 0 >= w[2] + 0)) }'; then
		echo "Go $want or newer is required, but found $have: see https://go.dev/doc/install." >&2
		failed=1
	fi
}

# The race detector needs cgo: a C compiler with the C library's headers.
need_cc() {
	cc=$(go env CC 2>/dev/null || echo gcc)
	printf '#include <stdlib.h>\nint main(void) { return 0; }\n' | $cc -x c -o /dev/null - 2>/dev/null ||
		missing="$missing gcc libc6-dev"
}

# Kernel tests use its output as a reference.
need_ipset() {
	command -v ipset >/dev/null || missing="$missing ipset"
}

# Kernel tests run the commands that "kernel plan" prints.
need_conntrack() {
	command -v conntrack >/dev/null || missing="$missing conntrack"
}

# NetworkPolicy tests filter real packets with it.
need_iptables() {
	command -v iptables-restore >/dev/null || missing="$missing iptables"
}

# A kernel test offloads a connection to a flowtable with it.
need_nft() {
	command -v nft >/dev/null || missing="$missing nftables"
}

# CRI tests run pods on a real runtime.
need_containerd() {
	for part in containerd:containerd runc:runc /usr/lib/cni/ptp:containernetworking-plugins; do
		command -v "${part%:*}" >/dev/null || missing="$missing ${part#*:}"
	done
}

# Kernel tests create network namespaces and links with it.
need_ip() {
	command -v ip >/dev/null || missing="$missing iproute2"
}

need_root() {
	if [ "$(uname)" != Linux ] || [ "$(id -u)" != 0 ] || ! unshare --net --mount true 2>/dev/null; then
		echo "Missing: root on Linux, with permission to create namespaces." >&2
		failed=1
	fi
}

# The tests check alert rules and the dashboard's expressions with it.
need_promtool() {
	command -v promtool >/dev/null || missing="$missing prometheus"
}

# The status page is tested in a headless browser.
need_chromium() {
	command -v chromium >/dev/null || missing="$missing chromium"
}

# Windows tests run under Wine, with stub DLLs built by MinGW.
need_wine() {
	command -v wine >/dev/null || missing="$missing wine"
	command -v x86_64-w64-mingw32-gcc >/dev/null || missing="$missing gcc-mingw-w64-x86-64"
}

need_buildah() {
	command -v buildah >/dev/null || missing="$missing buildah"
}

# "make push" is tested against it.
need_registry() {
	command -v docker-registry >/dev/null || missing="$missing docker-registry"
}

# The BPF benchmarks use it as a baseline.
need_bpftool() {
	command -v bpftool >/dev/null || missing="$missing bpftool"
}

# Other kernels run in virtual machines, which are assembled from Debian packages.
need_qemu() {
	for part in qemu-system-x86_64:qemu-system-x86 qemu-system-aarch64:qemu-system-arm cpio:cpio kmod:kmod; do
		command -v "${part%:*}" >/dev/null || missing="$missing ${part#*:}"
	done
	[ -e /usr/share/keyrings/debian-archive-keyring.gpg ] || missing="$missing debian-archive-keyring"
}

need_make() {
	command -v make >/dev/null || missing="$missing make"
}

# Installs the missing packages. Their services are neither started nor enabled.
install_missing() {
	echo "Installing$missing, which takes a minute." >&2
	trap 'exit 1' HUP INT TERM
	log=$(mktemp)
	policy=/usr/sbin/policy-rc.d # decides whether a package may start its service
	if [ -e "$policy" ] && ! grep -q unstale "$policy"; then # our own file may remain from an interrupted run
		trap 'rm -f "$log"' EXIT
	else
		trap 'rm -f "$log" "$policy"' EXIT
		printf '#!/bin/sh\n# unstale installs packages\nexit 101\n' >"$policy"
		chmod +x "$policy"
	fi
	set -- install --no-install-recommends $missing
	if ! apt_get "$@" && ! { apt_get update && apt_get "$@"; }; then # the package lists may be missing or outdated
		tail -20 "$log" >&2
		echo "Installing$missing failed. Run this manually: $command" >&2
		return 1
	fi
	for service in prometheus containerd docker-registry; do
		case "$missing " in
		*" $service "*) systemctl disable "$service" >>"$log" 2>&1 || true ;; # there may be no systemd
		esac
	done
}

apt_get() {
	DEBIAN_FRONTEND=noninteractive apt-get -qy -o DPkg::Lock::Timeout=300 "$@" >>"$log" 2>&1 </dev/null
}

# Each need_* function appends to $missing or sets $failed.
for name; do
	"need_$name"
done
if [ -n "$missing" ]; then
	command="apt-get install -y --no-install-recommends$missing"
	if ! command -v apt-get >/dev/null; then
		echo "Missing:$missing (Debian package names). Alternatively, run in a container:" >&2
		echo "  docker run --rm -it --privileged -v \"\$PWD\":/src -w /src golang:$want make ${MAKECMDGOALS:-test}" >&2
		failed=1
	elif [ "$(id -u)" != 0 ]; then
		echo "Missing:$missing. To install them:  sudo $command" >&2
		failed=1
	else
		install_missing || failed=1
	fi
fi
[ -z "$failed" ]
