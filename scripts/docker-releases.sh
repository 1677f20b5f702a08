#!/usr/bin/env bash
# Unpacks the Docker daemons of Debian's suites for the tests, each once, into /var/cache/weft-test/docker/SUITE. It
# uses the mirror that apt is configured with, and installs nothing. The daemons run with the containerd of deps.sh.
#
# The testing suite keeps changing, so its daemon may be a later release, or may no longer run here. The tests use
# whichever release it has, and skip it if there is none.
set -euo pipefail
declare -A releases=([bookworm]=20.10 [trixie]=26.1 [forky]=28.5) # as in docs/install.md
testing=forky
cache=/var/cache/weft-test/docker

mirror() { apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | sed -n 1p; }

# fetch SUITE DIR leaves the suite's daemon in DIR/bin.
fetch() {
	local dir=$2 uri
	uri=$(mirror) || return
	[ -n "$uri" ] || { "$(dirname "$0")/apt-get.sh" -qq update && uri=$(mirror); } || return
	mkdir -p "$dir"/{lists/partial,bin}
	echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $uri $1 main" >"$dir/sources.list"
	local apt=(apt-get -qq -o APT::Sandbox::User=root -o "Dir::Cache=$dir" -o "Dir::State::Lists=$dir/lists"
		-o Dir::State::Status=/dev/null -o "Dir::Etc::SourceList=$dir/sources.list" -o Dir::Etc::SourceParts=/dev/null)
	(cd "$dir" && "${apt[@]}" update && "${apt[@]}" download docker.io && dpkg-deb -x docker.io_*.deb root) || return
	find "$dir/root" -type f \( -name dockerd -o -name docker-proxy -o -path '*/bin/docker' \) -exec mv -t "$dir/bin" {} +
	# Later suites package the client separately, and their daemons do not work with Compose 1.
	[ -e "$dir/bin/docker" ] || ln -s -t "$dir/bin" /var/cache/weft-test/engine/bin/{docker,docker-compose}
	"$dir/bin/dockerd" --version >/dev/null
}

mkdir -p $cache
exec 9>$cache/lock
flock 9 # another checkout may be fetching them
trap 'rm -rf $cache/new' EXIT
for suite in "${!releases[@]}"; do
	[ ! -x "$cache/$suite/dockerd" ] || continue
	echo "fetching Docker from Debian $suite for the tests" >&2
	rm -rf $cache/new "${cache:?}/$suite"
	if ! fetch "$suite" $cache/new; then
		echo "Debian $suite has no Docker daemon that runs on this machine: its tests are skipped" >&2
		[ "$suite" = $testing ] || [ "${CI:-}" != true ] || exit 1
		continue
	fi
	mv $cache/new/bin "$cache/$suite"
	version=$("$cache/$suite/dockerd" --version)
	[[ $version = *" ${releases[$suite]}."* ]] ||
		echo "Debian $suite now has $version instead of ${releases[$suite]}: update $0 and docs/install.md" >&2
done
