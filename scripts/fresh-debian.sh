#!/usr/bin/env bash
# Runs the README's `make demo` and `make test` as a newcomer would: in a new, minimal root of a Debian suite with its
# updates, and without micromamba. A command after the suite replaces those two, for example `bash`.
#
# The root gets a clone of HEAD, without uncommitted changes, and is deleted afterwards. It has its own mounts and
# processes, and shares this machine's kernel, network, Go toolchain and Go caches. The script needs root and mmdebstrap.
set -euo pipefail
cd "$(dirname "$0")/.."
if [ $# = 0 ]; then
	echo "usage: $0 bookworm|trixie [COMMAND...]" >&2
	exit 2
fi
suite=$1
shift
[ $# -gt 0 ] || set -- sh -c 'make demo && make test'
go=${GO:-go}

# mirror LABEL prints the address at which this machine's apt finds that archive.
mirror() { apt-get indextargets --format '$(REPO_URI)' "Label: $1" | sed -n 1p; }
[ -n "$(mirror Debian-Security)" ] || ./scripts/apt-get.sh -qq update

# Not in /tmp, which may be too small, or have a file system that Docker cannot use.
mkdir -p /var/cache/weft-test
root=$(mktemp -d "/var/cache/weft-test/fresh-$suite.XXXXXX")
trap 'rm -rf --one-file-system "$root"' EXIT
chmod 755 "$root"

echo "building a fresh root of Debian $suite" >&2
# In a mount namespace, so that an interrupted build leaves no mounts.
unshare --mount mmdebstrap --quiet --variant=minbase --dpkgopt=force-unsafe-io --include=git,make "$suite" "$root" \
	"deb $(mirror Debian) $suite main" \
	"deb $(mirror Debian) $suite-updates main" \
	"deb $(mirror Debian-Security) $suite-security main"
cp /etc/hosts "$root/etc/"
# A local clone would keep links to objects outside the root, such as those of `git clone --reference`.
git clone --quiet --no-local . "$root/root/weft"
# The root lacks this machine's certificates and proxy settings, so it cannot download modules itself.
$go mod download

# enter ROOT COMMAND... is the first process of the new namespaces.
enter() {
	mount --bind "$1" "$1"
	cd "$1"
	shift

	mount -t proc proc proc
	mount -t tmpfs -o mode=755 tmpfs run
	mount --rbind /dev dev
	mount --rbind /sys sys
	mount --bind --mkdir --read-only "$goroot" usr/local/go
	mount --bind --mkdir --read-only "$modules" root/go/pkg/mod
	mount --bind --mkdir "$builds" root/.cache/go-build

	# After a chroot, the kernel would refuse user namespaces, and entering a mount namespace would leave the root.
	pivot_root . mnt
	hash -r
	umount --lazy /mnt
	cd /root/weft

	# Without -count, Go would report the results that it has cached on this machine. The shell stays, to reap orphans.
	env --ignore-environment HOME=/root LANG=C.UTF-8 PATH=/usr/local/go/bin:/usr/sbin:/usr/bin \
		GOFLAGS=-count=1 GOPROXY=off "$@"
	exit
}
export -f enter
goroot=$($go env GOROOT) modules=$($go env GOMODCACHE) builds=$($go env GOCACHE) \
	unshare --mount --pid --ipc --uts --fork --kill-child bash -euc 'enter "$@"' enter "$root" "$@"
