#!/bin/sh
# Builds the tool pinned in test/tools/NAME/go.mod, caches it outside the checkout, and prints its path. If that directory
# has the file ldflags, the tool is linked with those flags.
#
#   tool.sh actionlint|controllergen|envtest|gotestsum|helm|helm3|lint
set -eu
unset CDPATH
cache=$("$(dirname "$0")/cache.sh")
cd "$(dirname "$0")/${1:?usage: tool.sh actionlint|controllergen|envtest|gotestsum|helm|helm3|lint}"
unset GOOS GOARCH # build for the host
package=$(awk '$1 == "tool" { print $2; exit }' go.mod)
name=${package##*/}
binary=$cache/$name-$(go env GOVERSION)-$(cat go.mod go.sum ldflags ./*.go 2>/dev/null | cksum | cut -d' ' -f1)
if [ ! -x "$binary" ]; then
	echo "Building $name. It will be cached in $cache." >&2
	trap 'rm -f "$binary.$$"' EXIT
	trap 'exit 1' INT TERM
	CGO_ENABLED=0 go build -trimpath -ldflags "$(cat ldflags 2>/dev/null)" -o "$binary.$$" "$package" >&2
	mv "$binary.$$" "$binary"
fi
echo "$binary"
