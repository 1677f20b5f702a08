# Runs in an ARM guest that has only busybox and weft: two hosts, one with kernel WireGuard and one with the userspace
# device, so that each implementation checks the other.
set -eux

# namespace FLAGS NAME creates namespaces, and records the process that keeps them.
namespace() {
	unshare "$1" sh -c 'echo $$ >"$0.new"; mv "$0.new" "$0"; exec sleep 1d' "/tmp/$2" &
	soon test -e "/tmp/$2"
}
on() { nsenter -t "$(cat "/tmp/$1")" -m -n -u sh -ec "$2"; }
inside() { nsenter -t "$(cat "/tmp/$1")" -n sh -ec "$2"; }
soon() {
	for _ in $(seq 300); do
		if "$@"; then return; fi
		sleep 1
	done
	"$@"
}
# workload HOST NAME [FLAGS] attaches a web server, whose files are in /bin.
workload() {
	namespace -n "$2"
	netns=netns:/proc/$(cat "/tmp/$2")/ns/net
	inside "$2" 'ip link set lo up; httpd -h /bin'
	on "$1" "weft attach ${3:-} $netns; weft dns-add $netns -h $2.weft.local"
}
# downloads CLIENT SERVER fetches a megabyte or two by name, and compares them with the original.
downloads() { inside "$1" "timeout 20 wget -qO- http://$2.weft.local/busybox | cmp - /bin/busybox"; }

echo 'nameserver 169.254.53.1' >/etc/resolv.conf
modprobe tun
mkdir -p /var/lib/weft
ip link add type veth
for i in 0 1; do
	namespace -mnu host$i
	ip link set veth$i netns "$(cat /tmp/host$i)"
	on host$i "hostname host$i
		mount -t tmpfs run /run
		mount -t tmpfs -o mode=700 state /var/lib/weft
		ip link set lo up
		ip link set veth$i name eth0
		ip link set eth0 up
		ip address add 192.0.2.1$i/24 dev eth0"
done
flags='--no-port-mapping --fast-path'
on host0 "weft launch $flags --datapath kernel"
on host0 'weft token' | on host1 "weft launch $flags --datapath userspace --token-file - 192.0.2.10"

workload host0 web
workload host0 stranger
workload host1 db '--allow web:80'
soon downloads web db
soon downloads db web
soon downloads stranger web
if downloads stranger db; then exit 1; fi
on host1 'weft denied' | grep 80/tcp

# Every thread of the tunnel process has given up root. 32-bit ARM has its own system calls for that.
device=$(on host1 'cut -d" " -f1 /run/weft/device.pid')
grep -hE '^(Uid|Gid|CapPrm|NoNewPrivs)' "/proc/$device/task/"*/status | sort -u | xargs |
	grep -xE 'CapPrm: 0+1400 Gid:( 65529){4} NoNewPrivs: 1 Uid:( 65529){4}'

# The router reads its state back, and the rules still apply.
on host1 'weft set --dns-ttl 2'
soon downloads web db
if downloads stranger db; then exit 1; fi

# A lifetime of "forever" does not fit a 32-bit int. The kernel marks an address that expires as dynamic.
on host0 'weft expose'
for link in weft wefthost; do
	on host0 "ip -4 -o address show dev $link" | grep 'deprecated.*valid_lft forever'
done
if on host0 'ip -o address' | grep dynamic; then exit 1; fi

for host in host1 host0; do
	on $host 'weft status' | grep 'FastPath: *active'
	on $host 'weft reset --force'
done

rm -f /etc/resolv.conf # the demo must not need it
weft demo
