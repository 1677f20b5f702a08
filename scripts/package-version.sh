#!/usr/bin/env bash
# Prints the package version for the output of `git describe`, such that dpkg and RPM sort it correctly.
set -euo pipefail
version=${1#v}
if [[ $version != [0-9]*.* ]]; then
	# A checkout without tags sorts after the changelog's latest release, and by commit time.
	release=$(grep -m1 -oE '^## [0-9]+\.[0-9]+\.[0-9]+' "$(dirname "$0")/../CHANGELOG.md")
	export TZ=UTC
	time=$(git log -1 --date=format-local:%Y%m%d%H%M%S --format=%cd 2>/dev/null || date +%Y%m%d%H%M%S)
	version=${release#'## '}+git$time.$version
elif [[ ! $version =~ ^[^-]+(-[0-9]+-g[0-9a-f]+)?(-dirty)?$ ]]; then
	# A pre-release sorts before its release; commits after a tag sort after it.
	version=${version/-/\~}
fi
echo "${version//-/.}"
