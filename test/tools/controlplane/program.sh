#!/bin/sh
# Builds etcd or a Kubernetes binary at the version in go.mod, caches it outside the checkout, and prints its path.
# The first build compiles most of Kubernetes.
#
# Usage:
#   program.sh NAME              etcd, kube-apiserver, kubectl, kubelet, kube-scheduler or kube-controller-manager
#   program.sh --path NAME       prints the path without building anything
#   K8S=v1.36.1 program.sh NAME  builds another version
set -eu
unset CDPATH
path_only=
if [ "${1-}" = --path ]; then
	path_only=1
	shift
fi
name=${1:?usage: program.sh [--path] NAME}
here=$(cd "$(dirname "$0")" && pwd)
cache=$("$here/../cache.sh")
unset GOOS GOARCH # build for the host

pinned=$(awk '$1 == "k8s.io/kubernetes" { print $2; exit }' "$here/go.mod")
version=${K8S:-$pinned}
sum=$(cat "$here/program.sh" "$here/go.mod" | cksum | cut -d' ' -f1)
binary=$cache/$name-$version-$(go env GOVERSION)-$sum
if [ -x "$binary" ] || [ "$path_only" ]; then
	echo "$binary"
	exit 0
fi

staging=$binary.$$
work=$(mktemp -d)
trap 'rm -rf "$staging" "$work"' EXIT
trap 'exit 1' INT TERM
# Build in a copy of the module, because go.mod and go.sum only cover etcd and kube-apiserver. The go command resolves
# any other dependency from k8s.io/kubernetes, and verifies it against the checksum database.
cp "$here/set-version.sh" "$here/go.mod" "$here/go.sum" "$work"
cd "$work"
[ "$version" = "$pinned" ] || ./set-version.sh "$version" >&2

package=k8s.io/kubernetes/cmd/$name
[ "$name" != etcd ] || package=go.etcd.io/etcd/server/v3
minor=${version#v1.}
flags="-s -w"
for v in "gitVersion=$version" gitMajor=1 "gitMinor=${minor%%.*}" gitTreeState=clean; do
	flags="$flags -X k8s.io/component-base/version.$v"
done

echo "Compiling $name for Kubernetes $version into $cache." >&2
export CGO_ENABLED=0 GOFLAGS=-mod=mod # override the caller's settings
# Disabling inlining and DWARF cuts the compile time by a quarter, and makes the binaries slightly slower. All binaries
# use the same flags, so that they share the build cache.
compiler="all=-l -dwarf=false"
total=$(go list -deps "$package" | wc -l)
start=$(date +%s)
# Report progress from "go build -v", which prints each package that is not in the build cache.
{ go build -v -trimpath -gcflags "$compiler" -ldflags "$flags" -o "$staging" "$package" 2>&1 || echo "BUILD FAILED"; } | tee "$work/log" |
	awk -v total="$total" -v start="$start" '
		BEGIN { step = 50; next_at = step }
		/^[a-z0-9.]+[a-zA-Z0-9._\/-]*$/ { n++ }
		n >= next_at { next_at = n + step; "date +%s" | getline now; close("date +%s")
			printf "  compiled %d of at most %d packages in %d s\n", n, total, now - start; fflush() }' >&2
if [ ! -x "$staging" ]; then
	echo "Compiling $name failed:" >&2
	grep -v '^[a-z0-9.]*[a-zA-Z0-9._/-]*$' "$work/log" | tail -20 >&2
	exit 1
fi
mv "$staging" "$binary"
echo "Compiled in $(($(date +%s) - start)) s." >&2
echo "$binary"
