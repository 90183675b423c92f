#!/bin/sh
# Creates a Wine prefix for the Windows tests, caches it outside the checkout, and prints its path.
#
# The prefix contains two stub DLLs, and an overlay.json to pass to "go build -overlay". The overlay patches the standard
# library to avoid a UDP socket option and a file deletion API that Wine 8 lacks.
set -eu
unset CDPATH
cache=$("$(dirname "$0")/../../tools/cache.sh")
cd "$(dirname "$0")/dll"
prefix=$cache/wine-$(go env GOVERSION)-$(cat ./*.c ../build.sh | cksum | cut -d' ' -f1)
if [ ! -e "$prefix/complete" ]; then
	echo "Creating a Wine prefix in $prefix. This takes about 30 seconds." >&2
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
