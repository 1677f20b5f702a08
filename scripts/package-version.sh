#!/usr/bin/env bash
# Usage: package-version.sh [COMMIT]
# Prints the version of the packages. Builds of one release sort by the time of their commit, in dpkg and in RPM.
set -euo pipefail
cd "$(dirname "$0")/.."
release=$(<cmd/weft/VERSION)
commit=${1:-}
if [ -z "$commit" ]; then
	echo "$release"
	exit
fi
time=$(TZ=UTC git log -1 --date=format-local:%Y%m%d%H%M%S --format=%cd 2>/dev/null || date -u +%Y%m%d%H%M%S)
echo "$release+git$time.${commit//-/.}"
