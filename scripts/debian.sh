#!/usr/bin/env bash
# Builds the root file systems that the tests boot as whole hosts (dev/debianlab), each once, in
# /var/cache/weft-test/debian/NAME. It needs root and mmdebstrap.
set -euo pipefail

server="systemd systemd-sysv systemd-resolved dbus procps iproute2 iputils-ping netbase nftables iptables
	docker.io docker-compose openssh-server curl busybox-static wireguard-tools python3 python3-apt"
declare -A roots=( # the suite, then the packages
	[bookworm]="bookworm $server rpm"
	[bookworm-vm]="bookworm $server udev kmod apparmor linux-image-cloud-amd64"
	[trixie]="trixie $server docker-cli podman netavark"
	[trixie-podman]="trixie $server docker-cli podman netavark aardvark-dns catatonit podman-compose"
	[trixie-full]="trixie $server docker-cli ufw firewalld network-manager nginx
		udev kmod apparmor linux-image-cloud-amd64"
)

cache=/var/cache/weft-test/debian
mkdir -p $cache
for name; do
	wanted=$(echo ${roots[$name]:?is not one of: ${!roots[*]}})
	dir=$cache/$name
	exec 9>"$dir.lock"
	flock 9 # another checkout may be building it
	[ "$(cat "$dir.packages" 2>/dev/null)" != "$wanted" ] || continue
	echo "building the Debian root $name for the tests" >&2
	rm -rf --one-file-system "$dir" "$dir.packages"
	# In a mount namespace, so that an interrupted build leaves no mounts.
	unshare --mount mmdebstrap --quiet --variant=apt --dpkgopt=force-unsafe-io \
		--dpkgopt='path-exclude=/usr/share/locale/*' --include="${wanted#* }" "${wanted%% *}" "$dir"
	rm -f "$dir"/etc/apt/sources.list "$dir"/etc/apt/sources.list.d/* # the hosts have no internet
	echo "$wanted" >"$dir.packages" # last: it marks the directory as complete
done
