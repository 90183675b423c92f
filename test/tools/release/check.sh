#!/bin/sh
# Builds a release for another GitHub owner in two separate clones, and verifies that the artifacts are identical and
# refer to each other. Then installs the plugin with Krew and with "go install".
set -eu
unset CDPATH
cd "$(dirname "$0")/../../.."
root=$PWD
build_flags=$(go env GOFLAGS)
# Do not pass the parent make's flags to the builds.
unset MAKEFLAGS MAKELEVEL MAKECMDGOALS
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
trap 'exit 1' INT TERM

git clone -q --no-tags --config core.abbrev=7 . "$dir/one"
git clone -q --no-tags --config core.abbrev=9 --config core.autocrlf=true . "$dir/two"
# The version of an untagged commit must not depend on how Git abbreviates it.
for clone in "$dir/one" "$dir/two"; do
	make -C "$clone" --no-print-directory --dry-run build >"$clone.commands"
done
diff "$dir/one.commands" "$dir/two.commands"

release() {
	clone=$1 && shift
	git -C "$clone" tag v0.0.1
	make -C "$clone" --no-print-directory release REPOSITORY=Other-Owner/fork "$@" >"$dir/log" 2>&1 || { cat "$dir/log" >&2; exit 1; }
}
release "$dir/one"
# The second commit was a release candidate first. Like the workflow, name the tag to release.
git -C "$dir/two" -c user.name=test -c user.email=test@example.com tag --no-sign --message=candidate v0.0.1-rc.1
release "$dir/two" TAG=v0.0.1 CDPATH="$dir/one" # no script may follow that path
diff "$dir/one/bin/release/checksums.txt" "$dir/two/bin/release/checksums.txt"
cmp "$dir/one/bin/unstale-image.tar" "$dir/two/bin/unstale-image.tar"

# A Go from a package manager has no LICENSE file.
mkdir "$dir/goroot"
ln -s "$(go env GOROOT)"/* "$dir/goroot"
rm -f "$dir/goroot/LICENSE"
GOROOT=$dir/goroot deploy/licenses.sh | cmp - "$dir/one/bin/LICENSES"

cd "$dir/one/bin"
# The chart and the manifests are outside the release directory.
(cd release && grep -v -e ' [a-z]*\.yaml$' -e '\.tgz$' checksums.txt | sha256sum --check --quiet)
tar -xzf release/unstale_0.0.1_linux_amd64.tar.gz
cmp unstale unstale-image-amd64 # the binary that "make e2e" tests
[ "$(go env GOHOSTARCH)" != amd64 ] || ./unstale version | grep -F v0.0.1

# GoReleaser must run the step that reads the description, and must not list the commits in its place.
grep -q 'generating changelog' "$dir/log"
[ ! -e release/CHANGELOG.md ]
# The description starts like the first section of the changelog, and has neither its heading nor a relative link.
[ "$(grep -m 1 . release-notes.md | cut -d '[' -f 1)" = "$(sed '1,/^## /d' ../CHANGELOG.md | grep -m 1 . | cut -d '[' -f 1)" ]
if grep -E '^## |\]\([^):]*\)' release-notes.md; then exit 1; fi

image=ghcr.io/other-owner/unstale:v0.0.1
[ "$(cat registry)/unstale:v0.0.1" = $image ] # where the workflow pushes it
tar -xOf unstale-image.tar index.json | grep -qF "\"$image\""
# Without a cluster, Helm assumes a Kubernetes version that the chart does not support.
"$("$root/test/tools/tool.sh" helm)" template x unstale-0.0.1.tgz --kube-version 1.37.0 --set prometheusRule.enabled=true >chart.yaml
for file in chart.yaml manifests/unstale.yaml; do
	[ "$(awk '$1 == "image:" { print $2 }' $file | sort -u)" = "\"$image\"" ]
done
grep -qx 'home: https://github.com/Other-Owner/fork' chart/unstale/Chart.yaml
if grep -E '(github.com|ghcr.io)/unstale' chart.yaml chart/unstale/Chart.yaml manifests/*.yaml release/krew/unstale.yaml; then exit 1; fi

manifest=$PWD/release/krew/unstale.yaml
uris=$(awk '$1 == "uri:" { print $2 }' "$manifest")
[ -n "$uris" ]
for uri in $uris; do
	ls "release/${uri#https://github.com/Other-Owner/fork/releases/download/v0.0.1/}" >/dev/null
done
export GOFLAGS=-trimpath CGO_ENABLED=0 KREW_ROOT="$dir/krew" KREW_NO_UPGRADE_CHECK=1
go -C "$root/test/tools/krew" tool validate-krew-manifest -skip-install -manifest "$manifest"
git init -q "$KREW_ROOT/index/default" # in place of the public index, which Krew would download
go -C "$root/test/tools/krew" tool krew install --manifest "$manifest" --archive "$PWD/release/unstale_0.0.1_linux_$(go env GOHOSTARCH).tar.gz"
"$KREW_ROOT/bin/kubectl-unstale" version | grep -F v0.0.1

# The module comes from the clone. Its own module cache keeps this version out of the user's, which serves the dependencies.
module=$(go -C "$root" list -m)
GOPROXY="file://$(go env GOMODCACHE)/cache/download,$(go env GOPROXY)" GOMODCACHE="$dir/modules" GOBIN="$dir/gobin" \
	GOFLAGS="$build_flags -modcacherw" GOPRIVATE="$module" GOSUMDB=off \
	GIT_CONFIG_COUNT=1 GIT_CONFIG_KEY_0="url.file://$dir/one.insteadOf" GIT_CONFIG_VALUE_0="https://$module" \
	go install "$module/cmd/unstale@v0.0.1" >"$dir/log" 2>&1 || { cat "$dir/log" >&2; exit 1; }
"$dir/gobin/unstale" version | grep -F v0.0.1
