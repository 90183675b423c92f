#!/bin/sh
# Runs the end-to-end tests on a cluster of real nodes on this machine, as root:  run.sh IMAGE CHART [flags of the tests]
#
# All of it lives in namespaces for processes, mounts and networks that end with this script, whatever ends it; then its files go too. Nothing outside of
# them is changed.
set -eu
cd "$(dirname "$0")/../.."
image=$(realpath "$1")
chart=$(realpath "$2")
shift 2
dir=/tmp/unstale-e2e # short: sockets' names have little room

# Before anybody waits for this one: the first time that takes many minutes.
programs="kube-controller-manager kube-scheduler kubelet kubectl"
for name in $programs; do
	test/tools/controlplane/program.sh "$name" >/dev/null
done
UNSTALE_CONTROLPLANE=$(test/tools/controlplane/build.sh)
helm=$(test/tools/tool.sh helm)

exec 9>"$dir.lock"
flock -n 9 || { echo "Another one runs on this machine: waiting for its end." >&2 && flock 9; }

cleanup() {
	[ -z "${run-}" ] || kill -KILL "$run" 2>/dev/null || true
	[ -d "$dir" ] || return 0
	flock "$dir" true # whatever runs in there has a lock on it: this waits for the last of it
	# The cgroups of containers that were killed: nobody else removes them. One that ended just now may still count as there.
	for bundle in "$dir"/*/state/io.containerd.runtime.v2.task/k8s.io/*; do
		[ ! -d "$bundle" ] || find /sys/fs/cgroup -depth -type d -name "${bundle##*/}" \
			-exec timeout 10 sh -c 'until rmdir "$0"; do sleep 0.1; done' {} \; || true
	done
	rm -rf "$dir"
}
trap 'trap "" HUP INT TERM; cleanup' EXIT # to its end, however impatient somebody is
trap 'echo "Stopped: the cluster is taken down." >&2; exit 130' HUP INT TERM
cleanup # what was left if this script was killed

mkdir -p "$dir/bin"
for name in $programs; do
	program=$(test/tools/controlplane/program.sh "$name")
	ln -s "$program" "$dir/bin/$name"
done
ln -s "$helm" "$dir/bin/helm"
cp "$image" "$dir/image.tar" # somebody may build others meanwhile
cp "$chart" "$dir/unstale.tgz"
CGO_ENABLED=0 go test -c -tags=e2e -o "$dir/bin/e2e" ./test/e2e

export UNSTALE_CONTROLPLANE UNSTALE_IMAGE="$dir/image.tar" UNSTALE_CHART="$dir/unstale.tgz" TMPDIR="$dir" PATH="$dir/bin:$PATH"
# In the background, so that a signal to this script is heard at once. It ends with this script, also when that is killed.
setpriv --pdeathsig KILL flock --no-fork "$dir" \
	unshare --net --mount-proc --pid --fork --kill-child "$dir/bin/e2e" -test.v -test.timeout=30m "$@" 9>&- &
run=$!
status=0
wait "$run" || status=$?
run=
exit "$status"
