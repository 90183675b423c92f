#!/bin/sh
# Prints the licenses of Go and of every module that is linked into the binary on any operating system.
set -eu
unset CDPATH
cd "$(dirname "$0")/.."
# Package managers move LICENSE out of GOROOT. The golang.org/x modules have the same file.
go_license_dir=$(go list -f '{{.Module.Dir}}' golang.org/x/sys/cpu)
echo "unstale includes the following modules. The source of each is available at its module path."
for os in linux darwin windows; do
	GOOS=$os go list -deps -f '{{with .Module}}{{if not .Main}}{{.Path}}@{{.Version}} {{.Dir}}{{end}}{{end}}' ./cmd/unstale
done | LC_ALL=C sort -u | { echo "go.dev $go_license_dir"; cat; } | while read -r module dir; do
	printf '\n==== %s\n\n' "$module"
	found=
	for file in "$dir"/LICEN[CS]E* "$dir"/COPYING* "$dir"/NOTICE*; do
		[ ! -f "$file" ] || { cat "$file"; found=1; }
	done
	[ -n "$found" ] || { echo "$module has no license file" >&2; exit 1; }
done
