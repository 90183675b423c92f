#!/bin/sh
# Prints the folder for what is compiled once and kept outside the checkout, and makes it.
set -eu
cache=${UNSTALE_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/unstale}
mkdir -p "$cache"
cd "$cache"
pwd
