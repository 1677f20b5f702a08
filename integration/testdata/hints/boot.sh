# The virtual machine's script: follows the hints about the kernel, then boots systemd to follow those about units.
set -eu
export WEFT_NO_PORT_MAPPING=true
. /hints/follow.sh

# The kernel loads every module on demand, except the two that can carry a tunnel.
printf '#!/bin/sh\ncase "$*" in *wireguard* | *tun*) exit 1 ;; esac\nexec modprobe "$@"\n' >/hints/modprobe
chmod +x /hints/modprobe
echo /hints/modprobe >/proc/sys/kernel/modprobe
follow 'weft doctor' 'cannot create a WireGuard device' 'modprobe wireguard' 'weft launch && weft doctor'
weft reset
rmmod wireguard
follow 'weft launch' 'create interface' 'modprobe tun'
weft reset
follow 'weft launch --node --datapath kernel' 'has no WireGuard' 'modprobe wireguard'

# Each ping is a connection that conntrack remembers.
nft 'add table ip track; add chain ip track out { type filter hook output priority 0; }; add rule ip track out ct state new'
sysctl -w net.netfilter.nf_conntrack_icmp_timeout=3600
for _ in $(seq 100); do ping -c 1 127.0.0.1 >/dev/null; done
sysctl -w net.netfilter.nf_conntrack_max="$(cat /proc/sys/net/netfilter/nf_conntrack_count)"
follow 'weft doctor' 'the conntrack table has' 'sysctl -w [a-z_.]+=[0-9]+'
sysctl -w net.netfilter.nf_conntrack_max=65536
weft reset

rm -r /lib/systemd/system/*.wants
mkdir -p /etc/systemd/system/weft.service.d
printf '[Manager]\nShowStatus=no\nLogColor=no\nDefaultStandardOutput=tty\n' >/etc/systemd/system.conf
printf '[Service]\nDeviceAllow=/dev/console rw\n' >/etc/systemd/system/weft.service.d/output.conf
echo 0123456789abcdef0123456789abcdef >/etc/machine-id # without one, all units would be enabled
echo 'root:x:0:0::/root:/bin/sh' >/etc/passwd
echo 'root:x:0:' >/etc/group
cp /hints/*.service /etc/systemd/system/
ln -s /lib/systemd/system/multi-user.target /etc/systemd/system/default.target
systemctl enable hints weft
unshare -f -p -n -m sh -c '
	mount -t proc proc /proc
	mount -t sysfs sysfs /sys
	mount -t tmpfs tmpfs /run
	ip link set lo up
	mount --make-rshared /
	container=lab exec /lib/systemd/systemd' || true # the reboot ends it with a signal
[ -e /hints/passed ]
