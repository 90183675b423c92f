#!/bin/sh
# Sets the version of k8s.io/kubernetes and of all its staging modules in go.mod.
#
#   set-version.sh v1.37.2
set -eu
unset CDPATH
version=${1:?usage: set-version.sh vX.Y.Z}
case "$version" in
v1.*.*) ;;
*)
	echo "Cannot build Kubernetes $version from source: name a patch release, such as v1.37.2." >&2
	exit 1
	;;
esac
cd "$(dirname "$0")"
staging=v0.${version#v1.}
go mod edit -require "k8s.io/kubernetes@$version"
upstream=$(go mod download -json "k8s.io/kubernetes@$version" | sed -n 's/^\t"GoMod": "\(.*\)",$/\1/p')
for module in $(sed -n 's/^\t\(k8s\.io\/[a-z-]*\) => \.\/staging.*/\1/p' "$upstream"); do
	go mod edit -replace "$module=$module@$staging"
done
go mod tidy
