#!/bin/sh
# Pushes the image to a real registry with the command of the installation guide, and runs it from there with containerd.
# Before that, it verifies that each common mistake gets its own error, and gets it before the image is built. Requires root.
set -eu
unset CDPATH
cd "$(dirname "$0")/../../.."
helm=$(test/tools/tool.sh helm)
dir=$(mktemp -d)
servers=
trap 'kill $servers 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
trap 'exit 1' INT TERM
# "make e2e" may be using the archive in bin, and the user's own logins must stay as they are.
export MAKEFLAGS="--no-print-directory ARCHIVE=$dir/image.tar" DOCKER_CONFIG="$dir/docker"

fail() {
	echo "FAILED  $1" >&2
	cat "$2" >&2
	exit 1
}

# wait_for TEXT FILE waits until a server has written TEXT to its log.
wait_for() {
	for _ in $(seq 600); do
		if grep -qs "$1" "$2"; then return; fi
		sleep 0.1
	done
	fail "a server did not start" "$2"
}

# expect_error DESCRIPTION COMMAND TEXT fails unless COMMAND fails with TEXT, without having built anything.
expect_error() {
	if sh -c "$2" >"$dir/log" 2>&1 || ! grep -qF "$3" "$dir/log" || [ -e "$dir/image-amd64" ]; then
		fail "$1: want an early error with \"$3\"" "$dir/log"
	fi
	echo "ok      $1"
}

# This is the bcrypt hash of the password "secret".
echo 'user:$2b$04$abcdefghijklmnopqrstuu2r9OfJnfCsdneAXAGHnS4UpFFP8WIrW' >"$dir/htpasswd"
cat >"$dir/registry.yaml" <<END
version: 0.1
http: {addr: "127.0.0.1:0"}
storage: {filesystem: {rootdirectory: $dir/registry}}
auth: {htpasswd: {realm: test, path: $dir/htpasswd}}
END
docker-registry serve "$dir/registry.yaml" >"$dir/registry.log" 2>&1 &
servers=$!
wait_for 'listening on' "$dir/registry.log"
registry=$(sed -n 's/.*listening on \([0-9.:]*\).*/\1/p' "$dir/registry.log")

printed=$(grep -m 1 -o 'make push IMAGE=[^ `]*' docs/getting-started/installation.md)
push=$(echo "$printed" | sed "s/REGISTRY/$registry/")
image=${push#*IMAGE=}

expect_error "no name" "make push" "Name the image"
expect_error "the guide's placeholder" "$printed" "is not a complete image name"
expect_error "a name without a registry" "make push IMAGE=team/unstale:dev" "is not a complete image name"
expect_error "a doubled slash" "make push IMAGE=$registry/team//unstale:dev" "is not a complete image name"
expect_error "a tag that starts with a dash" "make push IMAGE=$registry/unstale:-dev" "is not a complete image name"
expect_error "an unreachable registry" "make push IMAGE=127.0.0.1:1/unstale:dev" "cannot connect to 127.0.0.1:1"
expect_error "no login" "$push" "$registry refused the upload"
mkdir "$DOCKER_CONFIG"
echo "{\"auths\": {\"$registry\": {\"auth\": \"$(printf user:wrong | base64)\"}}}" >"$DOCKER_CONFIG/config.json"
expect_error "a wrong password" "$push" "$registry refused the upload"

# Log in as the error suggests to someone who has no Docker.
rm -r "$DOCKER_CONFIG"
login=$(sed -n "s|^  helm \(.*\)~/.docker|\1$DOCKER_CONFIG|p" "$dir/log")
echo secret | "$helm" $login --username user --password-stdin --plain-http >"$dir/log" 2>&1 || fail "helm $login" "$dir/log"
sh -c "$push" >"$dir/log" 2>&1 || fail "$push" "$dir/log"
echo "ok      $printed"

printf 'version = 2\ndisabled_plugins = ["io.containerd.grpc.v1.cri", "io.containerd.internal.v1.opt"]\n' >"$dir/containerd.toml"
export CONTAINERD_ADDRESS="$dir/containerd.sock" CONTAINERD_NAMESPACE=unstale-push CONTAINERD_SNAPSHOTTER=native
export CONTAINERD_SUPPRESS_DEPRECATION_WARNINGS=true # they would end up in the output that is compared
containerd --config "$dir/containerd.toml" --root "$dir/root" --state "$dir/state" --address "$CONTAINERD_ADDRESS" >"$dir/containerd.log" 2>&1 &
servers="$servers $!"
wait_for 'successfully booted' "$dir/containerd.log"
ctr content fetch --all-platforms --plain-http --user user:secret "$image" >"$dir/log" 2>&1 || fail "pull $image" "$dir/log"

digest=$(tar -xOf "$dir/image.tar" index.json | grep -o 'sha256:[0-9a-f]*')
ctr images list >"$dir/log"
grep -q "$digest .* linux/amd64,linux/arm64 " "$dir/log" || fail "want $digest, for both architectures" "$dir/log"
echo "ok      containerd pulls the image that make image built, for both architectures"

"$dir/image-$(go env GOHOSTARCH)" version >"$dir/want"
ctr run --rm --cgroup "" "$image" "push-$$" /unstale version >"$dir/log" 2>&1 </dev/null || fail "run $image" "$dir/log"
diff "$dir/want" "$dir/log"
echo "ok      containerd runs unstale version"
