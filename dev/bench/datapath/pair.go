package main

import (
	"errors"
	"fmt"
	"strings"
	"time"

	"weft/internal/netlab"
)

// pair is two containers and the data path between them.
type pair struct {
	name       string
	bin        string
	hosts      [2]*netlab.Host // of the containers; may be the same
	containers [2]container
	addrs      [2]string     // of the containers
	devices    []int         // process IDs of what encrypts, on both hosts
	virtualIP  string        // by which UDP reaches the second container; empty: its address
	service    *pair         // the first container and one with a virtual IP; may be nil
	slowStart  time.Duration // how long streams run before they are measured
}

// container is a network namespace on a host.
type container struct {
	host  *netlab.Host
	netns string // its path on the host
}

// Do runs f in the namespace, on a thread that is then discarded.
func (c container) Do(f func() error) error { return c.host.InNetNS(c.netns, f) }

// Run runs one of the host's programs in the namespace.
func (c container) Run(args ...string) (stdout, stderr string, err error) {
	return c.host.Run(append([]string{"nsenter", "--net=" + c.netns}, args...)...)
}

// connect creates two hosts with a container each, and connects these by a path.
func connect(lab *netlab.Lab, bin string, via path) (*pair, error) {
	p := &pair{name: via.name, bin: bin}
	for i := range p.hosts {
		var err error
		if p.hosts[i], err = lab.Host(fmt.Sprintf("%s-%d", via.name, i+1), netlab.HostOptions{}); err != nil {
			return nil, err
		}
		w, err := p.hosts[i].Workload("c")
		if err != nil {
			return nil, err
		}
		p.containers[i] = container{p.hosts[i], w.NetNSPath()}
	}

	if err := via.connect(p); err != nil {
		return nil, err
	}
	return p, p.prepare(lab)
}

// prepare sets the containers' buffer sizes, and waits until a ping gets through.
func (p *pair) prepare(lab *netlab.Lab) error {
	for _, c := range p.containers {
		if _, _, err := c.Run("sh", "-c", usualBuffers); err != nil {
			return err
		}
	}

	const limit = 30 * time.Second
	for begin := time.Now(); ; {
		_, _, err := p.containers[0].Run("ping", "-n", "-c1", "-W1", p.addrs[1])
		if err == nil {
			return nil
		}
		if time.Since(begin) > limit {
			return errors.Join(err, logs(lab, p.name))
		}
	}
}

// usualBuffers are those of TCP that Linux has by default, whatever this machine is set to.
const usualBuffers = `cd /proc/sys/net/ipv4
echo 4096 131072 6291456 >tcp_rmem
echo 4096 16384 4194304 >tcp_wmem`

// logs returns the output of a path's processes as an error.
func logs(lab *netlab.Lab, path string) error {
	var all []error
	for name, text := range lab.Logs() {
		if strings.HasPrefix(name, path+"-") {
			all = append(all, fmt.Errorf("---- %s\n%s", name, text))
		}
	}
	return errors.Join(all...)
}

// sh runs a script on a host, and returns what it prints. There $subnet is that of the host's
// container; $peer and $peersubnet are the other host's address and subnet.
func (p *pair) sh(host int, script string) (string, error) {
	vars := fmt.Sprintf("set -e; subnet=%s; peer=%s; peersubnet=%s\n",
		subnet(host), p.hosts[1-host].Addr(), subnet(1-host))
	out, _, err := p.hosts[host].Run("sh", "-c", vars+script)
	return strings.TrimSpace(out), err
}

// both runs a script on both hosts.
func (p *pair) both(script string) error {
	for i := range p.hosts {
		if _, err := p.sh(i, script); err != nil {
			return err
		}
	}
	return nil
}

// start starts on both hosts what encrypts.
func (p *pair) start(args ...string) error {
	for _, h := range p.hosts {
		proc, err := h.Start("device", args...)
		if err != nil {
			return err
		}
		p.devices = append(p.devices, proc.Pid())
	}
	return nil
}

// subnet is that of the container on a host.
func subnet(host int) string { return fmt.Sprintf("10.99.%d.0/24", host+1) }

// plug links each container with its host by a veth pair, over which the host routes.
func (p *pair) plug() error {
	for i := range p.hosts {
		p.addrs[i] = fmt.Sprintf("10.99.%d.2", i+1)
		gateway := fmt.Sprintf("10.99.%d.1", i+1)
		_, err := p.sh(i, `
			ip link add to-c type veth peer name eth0 netns c
			ip addr add `+gateway+`/24 dev to-c
			ip link set to-c up
			ip -n c addr add `+p.addrs[i]+`/24 dev eth0
			ip -n c link set eth0 up
			ip -n c route add default via `+gateway+`
			echo 1 >/proc/sys/net/ipv4/ip_forward`)
		if err != nil {
			return err
		}
	}
	return nil
}
