#!/bin/sh
# Builds the Linux image from the Dockerfile for amd64 and arm64, and runs the one for the host. Requires root and
# buildah, but no container engine or image registry: the builder image is assembled from the host's Go toolchain.
set -eu
unset CDPATH
cd "$(dirname "$0")/../../.."
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
trap 'exit 1' INT TERM

export BUILDAH_ISOLATION=chroot
buildah() { command buildah --root "$dir/storage" --runroot "$dir/run" --storage-driver vfs "$@"; }

# expect DESCRIPTION TEXT SUBSTRING fails unless TEXT contains SUBSTRING.
expect() {
	case "$2" in
	*"$3"*) echo "ok      $1" ;;
	*)
		echo "FAILED  $1: got \"$2\", want \"$3\"" >&2
		exit 1
		;;
	esac
}

# The builder image holds only the merged-/usr symlinks. The build mounts /usr, GOROOT and the Go caches into it.
container=$(buildah from scratch)
rootfs=$(buildah mount "$container")
mkdir "$rootfs/tmp" "$rootfs/etc"
for name in bin lib lib64; do ln -s "usr/$name" "$rootfs/$name"; done
cp -a /etc/alternatives "$rootfs/etc"
buildah config --env PATH=/goroot/bin:/usr/bin --env GOCACHE=/gocache --env GOMODCACHE=/gomodcache --env GOPROXY=off "$container"
buildah commit --quiet --rm "$container" unstale-builder >/dev/null
go mod download

# BUILDPLATFORM is passed explicitly because buildah 1.28 does not resolve it in a FROM instruction.
for arch in amd64 arm64; do
	buildah build --quiet --pull-never --platform "linux/$arch" --tag "unstale:$arch" \
		--build-arg BUILDER_IMAGE=localhost/unstale-builder --build-arg VERSION=v0.0.1-test \
		--build-arg "BUILDPLATFORM=linux/$(go env GOHOSTARCH)" \
		--volume /usr:/usr:ro --volume "$(go env GOROOT):/goroot:ro" \
		--volume "$(go env GOCACHE):/gocache" --volume "$(go env GOMODCACHE):/gomodcache" . >/dev/null
	config=$(buildah inspect --type image --format '{{.OCIv1.Architecture}} {{.OCIv1.Config.User}} {{.OCIv1.Config.Entrypoint}}' "unstale:$arch")
	expect "$arch: platform, user and entrypoint" "$config" "$arch 65532:65532 [/unstale]"

	container=$(buildah from --pull-never --arch "$arch" "localhost/unstale:$arch")
	rootfs=$(buildah mount "$container")
	expect "$arch: binary architecture" "$(go version -m "$rootfs/unstale" | grep GOARCH)" "GOARCH=$arch"
	expect "$arch: licenses" "$(grep '^====' "$rootfs/LICENSES")" k8s.io/client-go
	if [ "$arch" = "$(go env GOHOSTARCH)" ]; then
		version=$(buildah run "$container" -- /unstale version)
		expect "$arch: binary runs" "$version" v0.0.1-test
	fi
done
