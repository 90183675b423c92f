#!/bin/sh
# Makes a folder for Wine, once, outside the checkout, and prints its path (nothing else) on standard output. It has the two DLLs that the tests need, and
# overlay.json, which go build must be given: Wine 8 lacks an option of UDP sockets without which Go opens none, and a way to delete files.
set -eu
cache=$("$(dirname "$0")/../../tools/cache.sh")
cd "$(dirname "$0")/dll"
prefix=$cache/wine-$(go env GOVERSION)-$(cat ./*.c ../build.sh | cksum | cut -d' ' -f1)
if [ ! -e "$prefix/complete" ]; then
	echo "Preparing Wine in $prefix: half a minute." >&2
	rm -rf "$prefix"
	mkdir -p "$prefix"
	WINEPREFIX=$prefix WINEDEBUG=-all WINEDLLOVERRIDES="mscoree,mshtml=" wineboot --init >&2
	WINEPREFIX=$prefix wineserver --wait
	system=$prefix/drive_c/windows/system32
	x86_64-w64-mingw32-gcc -O1 -Wall -shared -o "$system/bcryptprimitives.dll" bcryptprimitives.c -ladvapi32
	x86_64-w64-mingw32-gcc -O1 -Wall -shared -o "$system/computenetwork.dll" computenetwork.c -lole32
	net=$(go env GOROOT)/src/net/fd_windows.go
	files=$(go env GOROOT)/src/internal/syscall/windows/at_windows.go
	sed 's/case "udp", "udp4", "udp6":/case "none":/' "$net" >"$prefix/fd_windows.go"
	sed 's/if TestDeleteatFallback {/if true {/' "$files" >"$prefix/at_windows.go"
	echo "{\"Replace\": {\"$net\": \"$prefix/fd_windows.go\", \"$files\": \"$prefix/at_windows.go\"}}" >"$prefix/overlay.json"
	touch "$prefix/complete"
fi
echo "$prefix"
