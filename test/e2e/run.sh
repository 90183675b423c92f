#!/bin/sh
# Runs the end-to-end tests on a local cluster with real kubelets. Requires root.
#
#   run.sh IMAGE_ARCHIVE CHART [test flags]
#
# The cluster runs in its own PID, mount and network namespaces, which are destroyed when this script exits or is killed.
set -eu
unset CDPATH
cd "$(dirname "$0")/../.."
image=$(realpath "$1")
chart=$(realpath "$2")
shift 2
dir=/tmp/unstale-e2e # kept short because of the length limit on Unix socket paths

# Get the binaries before taking the lock, because a build from source takes many minutes.
UNSTALE_CONTROLPLANE=$(test/tools/controlplane/build.sh)
server_version=$("${UNSTALE_CONTROLPLANE%/*}/kube-apiserver" --version)
components=$(test/tools/components.sh "${server_version#Kubernetes }")
helm=$(test/tools/tool.sh helm)

exec 9>"$dir.lock"
flock -n 9 || { echo "Waiting for another e2e run to finish." >&2 && flock 9; }

cleanup() {
	[ -z "${run-}" ] || kill -KILL "$run" 2>/dev/null || true
	[ -d "$dir" ] || return 0
	flock "$dir" true # wait for the test processes, which hold this lock
	# Remove the cgroups that killed containers leave behind. Retry, because a cgroup stays busy briefly after a kill.
	for bundle in "$dir"/*/state/io.containerd.runtime.v2.task/k8s.io/*; do
		[ ! -d "$bundle" ] || find /sys/fs/cgroup -depth -type d -name "${bundle##*/}" \
			-exec timeout 10 sh -c 'until rmdir "$0"; do sleep 0.1; done' {} \; || true
	done
	rm -rf "$dir"
}
trap 'trap "" HUP INT TERM; cleanup' EXIT # further signals must not interrupt the cleanup
trap 'echo "Interrupted. Tearing down the cluster." >&2; exit 130' HUP INT TERM
cleanup # a previous run may have been killed

mkdir -p "$dir/bin"
ln -s "$components"/* "$dir/bin"
ln -s "$helm" "$dir/bin/helm"
cp "$image" "$dir/image.tar" # a concurrent build may overwrite the originals
cp "$chart" "$dir/unstale.tgz"
CGO_ENABLED=0 go build -o "$dir/bin/unstale" ./cmd/unstale
CGO_ENABLED=0 go test -c -tags=e2e -o "$dir/bin/e2e" ./test/e2e

export UNSTALE_CONTROLPLANE UNSTALE_IMAGE="$dir/image.tar" UNSTALE_CHART="$dir/unstale.tgz" TMPDIR="$dir" PATH="$dir/bin:$PATH"
unset HTTP_PROXY HTTPS_PROXY http_proxy https_proxy # the cluster's network cannot reach a proxy
# Run in the background, so that the shell handles signals immediately. setpriv kills the tests if this script dies.
setpriv --pdeathsig KILL flock --no-fork "$dir" \
	unshare --net --mount-proc --pid --fork --kill-child "$dir/bin/e2e" -test.v -test.timeout=45m "$@" 9>&- &
run=$!
status=0
wait "$run" || status=$?
run=
exit "$status"
