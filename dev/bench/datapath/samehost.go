package main

import (
	"fmt"
	"strings"

	"weft/internal/netlab"
)

// localPath is a data path between containers on one host.
type localPath struct {
	name string
	// connect creates the two containers that are measured.
	connect func(*pair) error
	// attach is a script that attaches the namespace $ns, with the number $n.
	attach string
}

// sameHost lists these paths in the order in which they are printed. Each has a host of its own, so that weft's
// firewall does not slow Docker's bridge. weft's host runs Docker too, whose firewall its packets traverse.
var sameHost = []localPath{
	{"veth", routedLocally, routeNamespace},
	{"docker", dockerBridge, `
		ip link add v$n up master br-bench type veth peer name eth0 netns $ns
		printf 'addr add %s/16 dev eth0\nlink set eth0 up\n' 10.99.$((n / 250 + 1)).$((n % 250 + 1)) | ip -n $ns -b -`},
	{"weft", weftLocally, `$bin/weft attach netns:/run/netns/$ns >/dev/null`},
}

const routeNamespace = `
	addr=10.99.$((n / 250 + 1)).$((n % 250 + 1))
	printf '%s\n' "link add v$n up type veth peer name eth0 netns $ns" "addr add 10.99.0.1/32 dev v$n" \
		"route add $addr dev v$n" | ip -b -
	printf '%s\n' "addr add $addr/32 dev eth0" "link set eth0 up" "route add default via 10.99.0.1 dev eth0 onlink" |
		ip -n $ns -b -`

// connectLocally creates a host with two containers, and connects these by a path.
func connectLocally(lab *netlab.Lab, bin string, via localPath) (*pair, error) {
	h, err := lab.Host(via.name+"-local", netlab.HostOptions{})
	if err != nil {
		return nil, err
	}
	p := &pair{name: via.name, bin: bin, hosts: [2]*netlab.Host{h, h}}
	if err := via.connect(p); err != nil {
		return nil, err
	}
	return p, p.prepare(lab)
}

// addNamespaces creates the namespaces with the numbers from first to before end, and runs attach for each.
func (p *pair) addNamespaces(first, end int, attach string) error {
	// Each batch must finish within the time limit of a command.
	const perCommand = 100
	for ; first < end; first += perCommand {
		_, err := p.sh(0, fmt.Sprintf(`bin=%s
			for n in $(seq %d %d); do
				ns=c$n
				ip netns add $ns
				nsenter --net=/run/netns/$ns sysctl -qw net.ipv6.conf.default.disable_ipv6=1 # as Docker does
				%s
			done`, p.bin, first, min(first+perCommand, end)-1, attach))
		if err != nil {
			return err
		}
	}
	return nil
}

// setBridgeNetfilter sets whether bridged packets traverse the host's IP firewall. Without the module they never do.
func (p *pair) setBridgeNetfilter(on bool) error {
	script := `[ ! -d /proc/sys/net/bridge ] || sysctl -qw net.bridge.bridge-nf-call-iptables=0`
	if on {
		script = `sysctl -qw net.bridge.bridge-nf-call-iptables=1 || { echo "try: modprobe br_netfilter" >&2; exit 1; }`
	}
	_, err := p.sh(0, script)
	return err
}

// routedLocally is the baseline: no bridge and no firewall.
func routedLocally(p *pair) error {
	for i := range p.containers {
		p.containers[i] = container{p.hosts[0], fmt.Sprintf("/run/netns/c%d", i)}
		p.addrs[i] = fmt.Sprintf("10.99.1.%d", i+1)
	}
	if _, err := p.sh(0, `echo 1 >/proc/sys/net/ipv4/ip_forward`); err != nil {
		return err
	}
	return p.addNamespaces(0, len(p.containers), routeNamespace)
}

func dockerBridge(p *pair) error {
	const create = `docker network create --subnet 10.99.0.0/16 -o com.docker.network.bridge.name=br-bench bench`
	return p.runContainers(create, "bench")
}

func weftLocally(p *pair) error {
	return p.runContainers(p.bin+`/weft launch --datapath userspace --no-port-mapping`, "weft")
}

// runContainers starts Docker, runs a script that creates a network, and starts both containers on that network.
func (p *pair) runContainers(create, network string) error {
	host := p.hosts[0]
	if err := host.StartDocker(); err != nil {
		return err
	}
	if err := host.ImportImage("busybox"); err != nil {
		return err
	}
	if _, err := p.sh(0, create); err != nil {
		return err
	}

	const format = `{{.State.Pid}} {{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}`
	for i := range p.containers {
		id, err := host.Docker("run", "-d", "--network", network, "busybox", "sleep", "86400")
		if err != nil {
			return err
		}
		out, err := host.Docker("inspect", "-f", format, id)
		if err != nil {
			return err
		}
		pid, addr, _ := strings.Cut(out, " ")
		p.containers[i], p.addrs[i] = container{host, "/proc/" + pid + "/ns/net"}, addr
	}
	return nil
}
