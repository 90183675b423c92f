#!/bin/sh
# Creates the cache directory for tools and test binaries, which is outside the checkout, and prints its path.
set -eu
unset CDPATH
cache=${UNSTALE_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/unstale}
mkdir -p "$cache"
cd "$cache"
pwd
