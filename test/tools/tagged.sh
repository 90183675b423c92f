#!/bin/sh
# Runs only the tests in the files whose build constraint ends with TAG. "go test -tags" alone would also repeat the
# untagged tests of the same packages. The flags must enable the tag.
#
#   tagged.sh TAG [go test flags]
set -eu
unset CDPATH
cd "$(dirname "$0")/../.."
tag=${1:?usage: tagged.sh TAG [go test flags]}
shift
files=$(grep -rlE --include='*_test.go' "^//go:build (.* )?$tag\$" .)
tests=$(sed -n 's/^func \(Test[A-Za-z0-9_]*\)(t .*/\1/p' $files | paste -s -d '|' -)
exec go test -run "^($tests)\$" "$@" $(dirname $files | sort -u)
