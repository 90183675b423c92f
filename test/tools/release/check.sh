#!/bin/sh
# Builds a release in two separate clones and verifies that the artifacts are identical. Then verifies that the released
# binary is the one in the image, and validates the chart and the Krew manifest.
set -eu
cd "$(dirname "$0")/../../.."
# Do not pass the parent make's flags to the builds.
unset MAKEFLAGS MAKELEVEL MAKECMDGOALS
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
trap 'exit 1' INT TERM

git clone -q --config core.abbrev=7 . "$dir/one"
git clone -q --config core.abbrev=9 . "$dir/two"
# The version of an untagged commit must not depend on how Git abbreviates it.
for clone in "$dir/one" "$dir/two"; do
	make -C "$clone" --no-print-directory --dry-run build >"$clone.commands"
done
diff "$dir/one.commands" "$dir/two.commands"

for clone in "$dir/one" "$dir/two"; do
	git -C "$clone" tag --force v0.0.1
	make -C "$clone" --no-print-directory release >"$dir/log" 2>&1 || { cat "$dir/log" >&2; exit 1; }
done
diff "$dir/one/bin/release/checksums.txt" "$dir/two/bin/release/checksums.txt"
cmp "$dir/one/bin/unstale-image.tar" "$dir/two/bin/unstale-image.tar"

cd "$dir/one/bin"
# The chart and the manifests are outside the release directory.
(cd release && grep -v -e ' [a-z]*\.yaml$' -e '\.tgz$' checksums.txt | sha256sum --check --quiet)
tar -xzf release/unstale_0.0.1_linux_amd64.tar.gz
cmp unstale unstale-image-amd64 # the binary that "make e2e" tests
[ "$(go env GOHOSTARCH)" != amd64 ] || ./unstale version | grep -F v0.0.1
# Without a cluster, Helm assumes a Kubernetes version that the chart does not support.
"$("$OLDPWD/test/tools/tool.sh" helm)" template x unstale-0.0.1.tgz --kube-version 1.37.0 | grep -F 'image: ghcr.io/unstale/unstale:v0.0.1'
cd "$OLDPWD/test/tools/krew"
GOFLAGS=-trimpath CGO_ENABLED=0 go run sigs.k8s.io/krew/cmd/validate-krew-manifest -skip-install -manifest "$dir/one/bin/release/krew/unstale.yaml"
