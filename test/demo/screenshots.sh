#!/bin/sh
# Runs the demo and saves a screenshot of the status page as DIRECTORY/page.png. Requires Chromium.
#
# Usage: screenshots.sh DIRECTORY
set -eu
cd "$(dirname "$0")/../.."
output=$(realpath "$1")
tmp=$(mktemp -d)
pid=
trap '[ -z "$pid" ] || kill "$pid"; wait; rm -rf "$tmp"' EXIT
trap 'exit 1' INT TERM

go build -o "$tmp/demo" ./test/demo
"$tmp/demo" --keep </dev/null >"$tmp/log" 2>&1 &
pid=$!
until grep -q '^The status page is at' "$tmp/log"; do
	kill -0 "$pid" || { cat "$tmp/log" >&2; exit 1; }
	sleep 1
done
cat "$tmp/log"

chromium --headless --no-sandbox --hide-scrollbars --disable-gpu --user-data-dir="$tmp/chromium" \
	--force-device-scale-factor=2 --window-size=1400,1225 --run-all-compositor-stages-before-draw \
	--screenshot="$output/page.png" http://127.0.0.1:9810/ 2>/dev/null
