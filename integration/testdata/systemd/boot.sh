# This script runs in the VM and boots Debian's systemd twice, each time as PID 1 in new namespaces.
# Their processes, interfaces and /run disappear when it exits, as they would in a reboot.
set -eu
boot() {
	cp "$1" /trial/now
	unshare -f -p -n -m sh -c '
		mount -t proc proc /proc
		mount -t sysfs sysfs /sys
		mount -t tmpfs tmpfs /run
		ip link set lo up
		mount --make-rshared / # as systemd itself does outside of containers
		container=lab exec /lib/systemd/systemd' || true # the reboot terminates it with a signal
	cat /var/weft.log
	rm /var/weft.log
	[ "$(cat /trial/result)" = passed ]
	rm /trial/result
}
rm -r /lib/systemd/system/*.wants # skips the units that a real system would start
mkdir -p /etc/systemd/system /var/lib/dpkg/info /var/lib/dpkg/updates
touch /var/lib/dpkg/status
printf '[Manager]\nShowStatus=no\nLogColor=no\nDefaultStandardOutput=tty\n' >/etc/systemd/system.conf
echo 0123456789abcdef0123456789abcdef >/etc/machine-id # without one, all units would be enabled
echo 'root:x:0:0::/root:/bin/sh' >/etc/passwd
echo 'root:x:0:' >/etc/group
cp /trial/*.service /trial/*.socket /etc/systemd/system/
mkdir /etc/systemd/system/weft.service.d
printf '[Service]\nDeviceAllow=/dev/console rw\nStandardError=append:/var/weft.log\n' >/etc/systemd/system/weft.service.d/output.conf # instead of a journal
ln -s /lib/systemd/system/multi-user.target /etc/systemd/system/default.target
systemctl enable docker trial
boot /trial/first.sh
systemctl enable docker.socket
boot /trial/second.sh
