# The first process of a host in namespaces. The arguments are the root, the host's directory, and the command that
# starts systemd.
lower=$1 dir=$2
shift 2
umask 022
mount --make-rprivate /
mount -t overlay -o "lowerdir=$lower,upperdir=$dir/upper,workdir=$dir/work" overlay "$dir/root"
cd "$dir/root"

for store in docker containerd containers; do # the runtimes' overlays cannot be on another overlay
	mkdir -p "$dir/$store" "var/lib/$store"
	mount --bind "$dir/$store" "var/lib/$store"
done

mount -t tmpfs -o mode=755 tmpfs dev
mkdir dev/net dev/pts
for device in null zero full random urandom tty net/tun; do cp -a /dev/$device dev/$device; done
mount -t devpts -o newinstance,ptmxmode=666 devpts dev/pts
ln -s pts/ptmx dev/ptmx

mount -t sysfs -o ro sysfs sys
mount -t cgroup2 cgroup2 sys/fs/cgroup
mount -t proc proc proc
for shared in proc/sys/* proc/sysrq-trigger proc/irq proc/bus; do
	if [ -e "$shared" ] && [ "$shared" != proc/sys/net ]; then mount --bind -o ro "$shared" "$shared"; fi
done
cat /proc/sys/kernel/random/uuid >"$dir/boot_id"
mount --bind -o ro "$dir/boot_id" proc/sys/kernel/random/boot_id

pivot_root . mnt
cd /
hash -r
umount --lazy /mnt
mount --make-rshared / # systemd does so only outside containers
exec "$@"
