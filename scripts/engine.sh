#!/usr/bin/env bash
# Installs the Docker engine that the test hosts run, with its CLI and Compose, in
# /var/cache/weft-test/engine. No package registry has a current daemon, so it is built once from the
# module in internal/netlab/engine, which takes a few minutes. The rest comes from conda-forge.
set -euo pipefail
release=29.8.1 # the Docker release that the module's version of moby belongs to
runc=1.4.1 cli=29.5.2 compose=5.5.1
cd "$(dirname "$0")/../internal/netlab/engine"
cache=/var/cache/weft-test
ldflags="-s -w -X github.com/moby/moby/v2/dockerversion.Version=$release"
dir=$cache/engine-$release-$({ echo $runc $cli $compose "$ldflags"; cat go.sum; } | sha256sum | cut -c-12)

[ "$(readlink $cache/engine)" = "$dir" ] && [ -x "$dir/bin/dockerd" ] && exit
if ! command -v micromamba >/dev/null; then
	echo "micromamba is not installed: tests run on Debian's Docker, and those that need Docker $release are skipped" >&2
	[ "${CI:-}" != true ]
	exit
fi
mkdir -p $cache
exec 9>$cache/engine.lock
flock 9 # another checkout may be building it
if ! [ -x "$dir/bin/dockerd" ]; then
	echo "building Docker $release for the tests" >&2
	rm -rf "$dir"
	micromamba create -y -q -p "$dir" -c conda-forge runc=$runc docker-cli=$cli docker-compose=$compose >&2
	# With the default optimization, like Docker's own packages: the benchmarks use this daemon as their baseline.
	# The compiler needs less CPU time if it collects garbage less often.
	GOGC=400 CGO_ENABLED=0 go build -buildvcs=false -o "$dir/built/" -ldflags "$ldflags" tool \
		2>&1 | sed '/^go: downloading/d' >&2
	mv "$dir"/built/{docker-proxy,containerd-shim-runc-v2} "$dir/bin/"
	ln -s /usr/bin/tini-static "$dir/bin/docker-init" # for `docker run --init`
	mv "$dir/built/dockerd" "$dir/bin/" # last: it marks the directory as complete
	rmdir "$dir/built"
fi
# Renamed into place, because another checkout's tests may be running.
ln -sfn "$dir" $cache/engine.new
mv -T $cache/engine.new $cache/engine
