#!/usr/bin/env bash
# Unpacks the cloud kernels of Debian's suites for `make bench-kernel`, each once, into /var/cache/weft-test/kernels/SUITE.
# It uses the mirror that apt is configured with, and installs nothing.
set -euo pipefail
cache=/var/cache/weft-test/kernels

mirror() { apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | sed -n 1p; }

# fetch SUITE DIR leaves the suite's kernel in DIR/kernel.
fetch() {
	local dir=$2 uri package modules
	[ -n "$(mirror)" ] || apt-get -qq update
	uri=$(mirror)
	mkdir -p "$dir"/{lists/partial,kernel/lib}
	echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $uri $1 main" >"$dir/sources.list"
	local options=(-o APT::Sandbox::User=root -o "Dir::Cache=$dir" -o "Dir::State::Lists=$dir/lists"
		-o Dir::State::Status=/dev/null -o "Dir::Etc::SourceList=$dir/sources.list" -o Dir::Etc::SourceParts=/dev/null)
	cd "$dir"
	apt-get -qq "${options[@]}" update
	# This package only names the current kernel's package.
	package=$(apt-cache "${options[@]}" depends linux-image-cloud-amd64 | sed -n 's/^ *Depends: \(linux-image-[0-9].*\)/\1/p')
	apt-get -qq "${options[@]}" download "$package"
	dpkg-deb -x "$package"_*.deb root
	mv root/boot kernel/
	mv "$(find root -type d -path '*/lib/modules')" kernel/lib/
	# An emulated CPU is slow to unpack files, so keep only what networking needs, uncompressed.
	modules=$(echo kernel/lib/modules/*)
	find "$modules/kernel" -type f -regextype egrep \
		! -regex 'kernel/lib/modules/[^/]*/kernel/(arch|crypto|lib|net|drivers/net)/.*' -delete
	rm -rf "$modules"/kernel/drivers/net/ethernet
	find "$modules" -name '*.ko.xz' -exec busybox unxz {} +
	busybox depmod -b kernel "${modules##*/}"
}

mkdir -p $cache
exec 9>$cache/lock
flock 9 # another checkout may be fetching them
trap 'rm -rf $cache/new' EXIT
for suite; do
	[ ! -d "$cache/$suite" ] || continue
	echo "fetching the kernel of Debian $suite" >&2
	rm -rf $cache/new
	(fetch "$suite" $cache/new)
	mv $cache/new/kernel "$cache/$suite"
done
