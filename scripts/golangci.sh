#!/usr/bin/env bash
# Installs golangci-lint VERSION in bin/ and prints its path. It uses conda-forge if that has the version and micromamba
# is available (seconds), and otherwise builds from source (minutes).
set -euo pipefail
cd "$(dirname "$0")/.."
dir=$PWD/bin/golangci-$1
if ! [ -x "$dir/bin/golangci-lint" ]; then
	# The compiler needs less CPU time if it collects garbage less often.
	{ command -v micromamba >/dev/null && micromamba create -y -q -p "$dir" -c conda-forge "golangci-lint=${1#v}" ||
		GOGC=400 GOBIN=$dir/bin go install -ldflags '-s -w' \
			"github.com/golangci/golangci-lint/v2/cmd/golangci-lint@$1"; } >&2
fi
echo "$dir/bin/golangci-lint"
