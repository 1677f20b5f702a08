# Does what Debian's installer would, in a mount namespace of its own. The arguments are the root, the host's
# directory, whose last element is its name, and the disk image to create, if any.
lower=$1 dir=$2 disk=$3 name=${2##*/}
umask 022
mkdir "$dir" "$dir/upper" "$dir/work" "$dir/root"
mount -t overlay -o "lowerdir=$lower,upperdir=$dir/upper,workdir=$dir/work" overlay "$dir/root"
cd "$dir/root"

echo "$name" >etc/hostname
printf '127.0.0.1 localhost\n127.0.1.1 %s\n::1 localhost\n' "$name" >etc/hosts
tr -d - </proc/sys/kernel/random/uuid >etc/machine-id
ln -sf /etc/machine-id var/lib/dbus/machine-id

printf '[Match]\nName=eth0\n[Link]\nRequiredFamilyForOnline=ipv4\n[Network]\nDHCP=ipv4\n[DHCPv4]\nUseDomains=yes\n' >etc/systemd/network/eth0.network
ln -sf ../run/systemd/resolve/stub-resolv.conf etc/resolv.conf
mkdir -p etc/systemd/resolved.conf.d
printf '[Resolve]\nFallbackDNS=\nLLMNR=no\n' >etc/systemd/resolved.conf.d/lab.conf

mkdir -p root/.ssh
cp "$dir/../id_ed25519" root/.ssh/
cp "$dir/../id_ed25519.pub" root/.ssh/authorized_keys
printf 'StrictHostKeyChecking no\nLogLevel ERROR\n' >root/.ssh/config

chroot . systemctl --quiet enable systemd-networkd systemd-resolved
if [ -e usr/sbin/firewalld ]; then chroot . systemctl --quiet disable firewalld NetworkManager nginx; fi
unwanted="apt-daily.timer apt-daily-upgrade.timer fstrim.timer e2scrub_all.timer e2scrub_reap.service getty.target"
if [ -z "$disk" ]; then # these would act on this machine's kernel
	unwanted="$unwanted systemd-binfmt.service proc-sys-fs-binfmt_misc.automount proc-sys-fs-binfmt_misc.mount
		systemd-journald-audit.socket systemd-modules-load.service systemd-pstore.service apparmor.service
		sys-kernel-config.mount sys-kernel-debug.mount sys-kernel-tracing.mount sys-fs-fuse-connections.mount"
fi
for unit in $unwanted; do ln -sf /dev/null "etc/systemd/system/$unit"; done

if [ -n "$disk" ]; then
	echo '/dev/vda / ext4 defaults 0 0' >etc/fstab
	mke2fs -q -t ext4 -d . "$disk" 4G
fi
