# Uses each feature once on host1, whose router runs in the unit's sandbox. The container web runs on host2.
. ./checks.sh
fetch() { docker exec "$1" timeout 5 wget -qO- "http://$2"; }
[ "$(state)" = running ]

# Docker networks, DNS, diagnostics and the fast path
docker run -d --name app --network weft nginx
soon says Welcome fetch app web
says 'ok +names +it resolves' weft doctor app
says 'a probe from .* is answered' weft doctor --json app web:80
weft ping -c 1 host2
says 'FastPath: (active$|.*off by default)' weft status
weft dns-add 192.168.77.12 -h checked.weft.local --check tcp:22
soon says 192.168.77.12 weft dns-lookup checked

# Attaching containers and namespaces, also those created after the router
docker run -d --name plain nginx
address=$(weft attach --rewrite-hosts plain)
says "$address" docker exec plain cat /etc/hosts
weft detach plain
weft attach "pid:$(docker inspect -f '{{.State.Pid}}' plain)"
ip netns add blue
weft attach netns:/run/netns/blue
soon ip netns exec blue ping -c 1 -W 1 "$(weft dns-lookup web)"

# The API proxy
(eval "$(weft env)" && docker run -d --name proxied nginx)
soon says Welcome fetch proxied web

# Virtual IPs, access rules and the catalog
docker run -d --name replica --network weft --label weft.balance=pool --label weft.allow=app:80 nginx
soon says Welcome fetch app pool
not docker exec proxied ping -c 1 -W 1 replica
soon says 'proxied .*access rules' weft denied
says '"web"' fetch app 169.254.53.1:8500/v1/catalog/services

# Published ports, imported services and the host's own address
weft expose --publish 8080:web:80
soon says Welcome curl -sS http://127.0.0.1:8080
weft expose --import login:22
soon says SSH-2.0 docker exec app sh -c 'echo | nc -w 2 login 22'
weft expose
soon says Welcome curl -sS "http://$(weft dns-lookup web)"
weft hide

# Routes, in both directions
weft expose --route 198.51.100.0/24
ssh host2 weft expose --route 203.0.113.0/24
soon says '203.0.113.0/24 +accepted' weft status routes
soon says 203.0.113.0/24 docker exec app ip route
soon ssh host2 docker exec web ping -c 1 -W 1 198.51.100.2

# IPv6
soon docker exec app ping -6 -c 1 -W 1 web

# CNI
weft cni install --bin-dir /opt/cni/bin --conf-dir /etc/cni/net.d
ip netns add pod
cni() {
	echo '{"cniVersion": "1.0.0", "name": "weft", "type": "weft"}' |
		CNI_COMMAND=$1 CNI_CONTAINERID=pod CNI_NETNS=/run/netns/pod CNI_IFNAME=eth0 CNI_PATH=/opt/cni/bin /opt/cni/bin/weft
}
cni ADD
soon ip netns exec pod ping -c 1 -W 1 "$(weft dns-lookup web)"
cni DEL

# WireGuard clients
weft client add laptop >laptop.conf
ip netns add laptop
./wireguard-go laptop0 &>/dev/null
wg setconf laptop0 <(grep -vE '^(Address|DNS|MTU|PostUp) ' laptop.conf | sed 's/^Endpoint = .*/Endpoint = 192.168.77.11:6783/')
ip link set laptop0 netns laptop up
ip -n laptop address add "$(sed -n 's|^Address = \([0-9.]*\).*|\1/12|p' laptop.conf)" dev laptop0
soon ip netns exec laptop ping -c 1 -W 1 "$(weft dns-lookup web)"

# Monitoring, invitations, rotation and settings
curl -fsS http://127.0.0.1:6782/metrics | grep -c ^weft_
curl -fsS "$(weft status --web | grep -o 'http://[^ ]*')" >/dev/null
weft token --expires 1h >/dev/null
weft token --rotate >/dev/null
weft set --dns-ttl 2
soon says Welcome fetch app web

# Podman. A test host may lack cgroup controllers, and cannot raise its limits.
mkdir rootfs
docker export plain | tar -x -C rootfs
podman network create -d weft weft
says Welcome podman run --rm --pids-limit 0 --ulimit host --network weft --rootfs /root/rootfs wget -qO- http://web

# Another DNS server on port 53: installed after weft, then detected at a start, then started after weft
says "own DNS server, and by .*systemd-resolve" not weft expose --publish 53:web:53
weft set --port-53 leave
echo DNSStubListener=no >>/etc/systemd/resolved.conf
systemctl restart systemd-resolved
dnsmasq() { systemd-run --unit "$1" --service-type forking /root/dnsmasq --no-resolv --address=/#/192.0.2.99; }
dnsmasq first
weft set --reset port-53
says 'Port53: left.*dnsmasq' weft status
systemctl stop first
systemctl restart weft
dnsmasq second
says 192.0.2.99 busybox nslookup -type=a example.org 127.0.0.1
soon says "$(weft dns-lookup app)" ip netns exec blue busybox nslookup -type=a app.weft.local 169.254.53.1

# The sandbox has refused nothing that the router merely logs.
journalctl --sync
not journalctl --unit weft --grep 'not permitted|permission denied|not implemented|read-only file system'
