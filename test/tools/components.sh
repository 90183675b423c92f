#!/bin/sh
# Prints the path of a directory with the Kubernetes components that the end-to-end tests run besides the API server.
# The first call installs them in the cache: from conda-forge if micromamba is on PATH and that version is available,
# and otherwise from source.
#
#   components.sh v1.34.3
set -eu
version=${1:?usage: components.sh VERSION}
here=$(dirname "$0")
names="kubelet kubectl kube-proxy kube-scheduler kube-controller-manager"
dir=$("$here/cache.sh")/components-$version-$(echo "$names" | cksum | cut -d' ' -f1)

from_conda() {
	command -v micromamba >/dev/null || return
	echo "Downloading $names $version from conda-forge." >&2
	if ! MAMBA_REGISTER_ENVS=false micromamba create --yes --quiet --no-deps --root-prefix "$staging/mamba" --prefix "$staging/conda" \
		--override-channels --channel conda-forge \
		"kubernetes-node==${version#v}" "kubernetes-client==${version#v}" "kubernetes-server==${version#v}" >"$staging/cause" 2>&1; then
		echo "That source is not available. Trying the next one." >&2
		return 1
	fi
	for name in $names; do
		mv "$staging/conda/bin/$name" "$staging/bin" || exit
	done
}

from_source() {
	for name in $names; do
		binary=$(K8S=$version "$here/controlplane/program.sh" "$name") || return
		ln -s "$binary" "$staging/bin/$name"
	done
}

if [ ! -d "$dir" ]; then
	staging=$dir.$$
	trap 'rm -rf "$staging"' EXIT
	trap 'exit 1' INT TERM
	mkdir -p "$staging/bin"
	if ! { from_conda || from_source; }; then
		if [ -e "$staging/cause" ]; then
			echo "The download from conda-forge failed:" >&2
			cat "$staging/cause" >&2
		fi
		exit 1
	fi
	[ -d "$dir" ] || mv "$staging/bin" "$dir" # a concurrent call may have finished first
fi
echo "$dir"
