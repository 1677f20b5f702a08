#!/usr/bin/env bash
# Unpacks Debian's kernels for virtual machines, each once, into /var/cache/weft-test/kernels/NAME. A name is a suite,
# such as trixie, for amd64, or a suite and an architecture, such as trixie-armhf. Each kernel comes with a static
# busybox. The script uses the mirror that apt is configured with, and installs nothing.
set -euo pipefail
cache=/var/cache/weft-test/kernels

mirror() { apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | sed -n 1p; }

# fetch NAME DIR leaves the kernel in DIR/kernel.
fetch() {
	local suite=${1%-*} arch=amd64 dir=$2 flavor uri package modules
	[ "$suite" = "$1" ] || arch=${1##*-}
	case $arch in armhf) flavor=armmp ;; *) flavor=cloud-$arch ;; esac
	[ -n "$(mirror)" ] || "$(dirname "$0")/apt-get.sh" -qq update
	uri=$(mirror)
	mkdir -p "$dir"/{lists/partial,kernel/lib}
	echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $uri $suite main" >"$dir/sources.list"
	local options=(-o APT::Sandbox::User=root -o "Dir::Cache=$dir" -o "Dir::State::Lists=$dir/lists"
		-o "APT::Architecture=$arch" -o "APT::Architectures=$arch"
		-o Dir::State::Status=/dev/null -o "Dir::Etc::SourceList=$dir/sources.list" -o Dir::Etc::SourceParts=/dev/null)
	cd "$dir"
	apt-get -qq "${options[@]}" update
	# This package only names the current kernel's package.
	package=$(apt-cache "${options[@]}" depends "linux-image-$flavor" | sed -n 's/^ *Depends: \(linux-image-[0-9].*\)/\1/p')
	apt-get -qq "${options[@]}" download "$package" busybox-static
	dpkg-deb -x "$package"_*.deb root
	dpkg-deb -x busybox-static_*.deb busybox
	mv "$(find busybox -type f -path '*/bin/busybox')" kernel/
	mv root/boot kernel/
	mv "$(find root -type d -path '*/lib/modules')" kernel/lib/
	# An emulated CPU is slow to unpack files, so keep only what networking needs, uncompressed.
	modules=$(echo kernel/lib/modules/*)
	find "$modules/kernel" -type f -regextype egrep \
		! -regex 'kernel/lib/modules/[^/]*/kernel/(arch|crypto|lib|net|drivers/net)/.*' -delete
	rm -rf "$modules"/kernel/drivers/net/{ethernet,wireless}
	find "$modules" -name '*.ko.xz' -exec busybox unxz {} +
	busybox depmod -b kernel "${modules##*/}"
}

mkdir -p $cache
exec 9>$cache/lock
flock 9 # another checkout may be fetching them
trap 'rm -rf $cache/new' EXIT
for name; do
	[ ! -d "$cache/$name" ] || continue
	echo "fetching the kernel of Debian $name" >&2
	rm -rf $cache/new
	(fetch "$name" $cache/new)
	mv $cache/new/kernel "$cache/$name"
done
