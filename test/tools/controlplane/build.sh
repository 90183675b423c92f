#!/bin/sh
# Prints the path of the test control plane (main.go) on standard output. The first call installs it in a cache outside
# the checkout, next to etcd and kube-apiserver. Those binaries come from the first source that works:
#
#   1. the directory in KUBEBUILDER_ASSETS
#   2. the envtest release for the minor version in go.mod (ENVTEST_INDEX overrides the release index)
#   3. conda-forge, if micromamba is on PATH
#   4. a build from source
#
# Usage:
#   build.sh              any supported Kubernetes version, preferring a prebuilt one
#   K8S=v1.36.1 build.sh  exactly this version
#   K8S=v1.30 build.sh    any prebuilt patch release of this minor version; never builds from source
#   build.sh --path       prints the path without installing anything
set -eu
unset CDPATH
cache=$("$(dirname "$0")/../cache.sh")
assets=${KUBEBUILDER_ASSETS:+$(cd "$KUBEBUILDER_ASSETS" 2>/dev/null && pwd || echo "$KUBEBUILDER_ASSETS")}
cd "$(dirname "$0")"
export UNSTALE_CACHE="$cache" # absolute, because the working directory has changed
unset GOOS GOARCH             # build for the host

pinned=$(awk '$1 == "k8s.io/kubernetes" { print $2; exit }' go.mod)
conda_default=v1.34 # conda-forge lags behind the version in go.mod
requested=${K8S-}
if [ -n "$requested" ] && ! echo "$requested" | grep -Eq '^v1\.[0-9]+(\.[0-9]+(-[a-z0-9.]+)?)?$'; then
	echo "Invalid K8S=$requested: expected a version such as v1.34 or v1.34.3." >&2
	exit 1
fi
sum=$({ cat ./*.go ./*.sh go.mod go.sum; echo "$assets"; } | cksum | cut -d' ' -f1)
dir=$cache/controlplane-${requested:-default}-$(go env GOVERSION)-$sum

is_installed() {
	[ -x "$dir/controlplane" ] && [ -x "$dir/etcd" ] && [ -x "$dir/kube-apiserver" ]
}

if [ "${1-}" = --path ] || is_installed; then
	echo "$dir/controlplane"
	exit 0
fi

staging=$dir.$$
trap 'rm -rf "$staging"' EXIT
trap 'exit 1' INT TERM
mkdir -p "$staging/download"
causes=$staging/download/causes

# Succeeds if directory $1 holds an etcd and a kube-apiserver of the requested version that run on the host.
check_binaries() {
	if ! "$1/etcd" --version >/dev/null 2>&1 || ! found=$("$1/kube-apiserver" --version 2>/dev/null); then
		echo "Skipping $1: no working etcd and kube-apiserver." >&2
		return 1
	fi
	case "$found." in
	"Kubernetes ${requested:-v1}."*) ;;
	*)
		echo "Skipping $1: found $found, need $requested." >&2
		return 1
		;;
	esac
}

# Installs Kubernetes $version from the source named $1. The function $2 must download the binaries and print their directory.
# Errors go to the file $causes, because they matter only if all sources fail.
download() {
	echo "Downloading etcd and kube-apiserver $version from $1." >&2
	echo "The download from $1 failed:" >>"$causes"
	if { bin=$("$2") && check_binaries "$bin" && mv "$bin/etcd" "$bin/kube-apiserver" "$staging"; } 2>>"$causes"; then
		return
	fi
	echo "That source is not available. Trying the next one." >&2
	return 1
}

run_envtest() {
	envtest=$(../tool.sh envtest) || return
	"$envtest" --dir "$staging/download" --version "${version#v}" ${ENVTEST_INDEX:+--index "$ENVTEST_INDEX"}
}

# Both binaries are self-contained. A private root prefix keeps the packages out of the user's own cache.
run_micromamba() {
	MAMBA_REGISTER_ENVS=false micromamba create --yes --quiet --no-deps --root-prefix "$staging/download/mamba" --prefix "$staging/download/conda" \
		--override-channels --channel conda-forge "kubernetes-server=${version#v}" "etcd>=3.4.16" >&2 || return
	echo "$staging/download/conda/bin"
}

from_assets() {
	[ -n "$assets" ] && check_binaries "$assets" && ln -s "$assets/etcd" "$assets/kube-apiserver" "$staging"
}

from_envtest() {
	version=${requested:-${pinned%.*}} # the index lacks many patch releases
	download "the envtest releases" run_envtest
}

from_conda() {
	command -v micromamba >/dev/null || return
	version=${requested:-$conda_default}
	download conda-forge run_micromamba
}

from_source() {
	case "$requested" in
	"" | v*.*.*) ;;
	*)
		echo "No prebuilt Kubernetes $requested is available. Install micromamba, or name a patch release to build it from source." >&2
		return 1
		;;
	esac
	echo "Building etcd and kube-apiserver from source. The first build takes about 7 minutes on 2 cores and 3 GB of cache." >&2
	etcd=$(./program.sh etcd) && server=$(./program.sh kube-apiserver) || return
	ln -s "$etcd" "$staging/etcd"
	ln -s "$server" "$staging/kube-apiserver"
}

if ! { from_assets || from_envtest || from_conda || from_source; }; then
	cat "$causes" >&2
	exit 1
fi
rm -rf "$staging/download"
CGO_ENABLED=0 go build -trimpath -buildvcs=false -o "$staging/controlplane" .
if ! is_installed; then # a concurrent call may have finished first
	rm -rf "$dir"
	mv "$staging" "$dir"
fi
echo "Installed the test control plane: $("$dir/kube-apiserver" --version)." >&2
echo "$dir/controlplane"
