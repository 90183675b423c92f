#!/bin/sh
# Compiles etcd, or a program of the Kubernetes version that go.mod names, once, into a cache outside the checkout, and
# prints its path (nothing else) on standard output. The first one compiles most of Kubernetes.
#
#   program.sh NAME                 etcd, kube-apiserver, kubectl, kubelet, kube-scheduler, kube-controller-manager
#   program.sh --path NAME          only prints the path, compiled or not
#   K8S=v1.36.1 program.sh NAME     of another version
set -eu
only=
if [ "${1-}" = --path ]; then
	only=1
	shift
fi
name=${1:?usage: program.sh [--path] NAME}
here=$(cd "$(dirname "$0")" && pwd)
cache=$("$here/../cache.sh")
unset GOOS GOARCH # the programs are for this machine

pinned=$(awk '$1 == "k8s.io/kubernetes" { print $2; exit }' "$here/go.mod")
version=${K8S:-$pinned}
sum=$(cat "$here/program.sh" "$here/go.mod" | cksum | cut -d' ' -f1)
program=$cache/$name-$version-$(go env GOVERSION)-$sum
if [ -x "$program" ] || [ "$only" ]; then
	echo "$program"
	exit 0
fi

part=$program.$$
work=$(mktemp -d)
trap 'rm -rf "$part" "$work"' EXIT
trap 'exit 1' INT TERM
# In a copy, because go.mod and go.sum name what the control plane needs and no more. The versions of the rest follow from
# k8s.io/kubernetes; their checksums are those of the checksum database.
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
export CGO_ENABLED=0 GOFLAGS=-mod=mod # whatever the caller has
# Without inlining and without the tables for debuggers the compiler needs a quarter less time, and the server is a little
# slower. All programs are compiled alike, so that they share the build cache.
compiler="all=-l -dwarf=false"
total=$(go list -deps "$package" | wc -l)
start=$(date +%s)
# go build -v names each package that it compiles; what is in the build cache is not named.
{ go build -v -trimpath -gcflags "$compiler" -ldflags "$flags" -o "$part" "$package" 2>&1 || echo "BUILD FAILED"; } | tee "$work/log" |
	awk -v total="$total" -v start="$start" '
		BEGIN { step = 50; next_at = step }
		/^[a-z0-9.]+[a-zA-Z0-9._\/-]*$/ { n++ }
		n >= next_at { next_at = n + step; "date +%s" | getline now; close("date +%s")
			printf "  %4d packages compiled, of %d at most, after %d s\n", n, total, now - start; fflush() }' >&2
if [ ! -x "$part" ]; then
	echo "Compiling $name failed:" >&2
	grep -v '^[a-z0-9.]*[a-zA-Z0-9._/-]*$' "$work/log" | tail -20 >&2
	exit 1
fi
mv "$part" "$program"
echo "Compiled in $(($(date +%s) - start)) s." >&2
echo "$program"
