package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"weft/api"
	"weft/docker/plugin"
	"weft/host"
	"weft/internal/netlab"
	"weft/internal/workload"
)

const (
	dockerSocket = "/run/docker.sock"
	routerSocket = workload.DefaultRunDir + "/weft.sock"
)

// node is a host with Docker and a router.
type node struct {
	*netlab.Host
	binary string
	pid    int // of the router
}

func (n *node) weft(ctx context.Context, args ...string) (string, error) {
	out, stderr, err := n.RunContext(ctx, append([]string{n.binary}, args...)...)
	if err != nil {
		return "", fmt.Errorf("%s: weft %s: %w: %s", n.Name(), args[0], err, strings.TrimSpace(stderr))
	}
	return strings.TrimSpace(out), nil
}

func (n *node) launch(ctx context.Context, args ...string) error {
	if _, err := n.weft(ctx, append([]string{"launch"}, args...)...); err != nil {
		return err
	}
	b, err := n.ReadFile(filepath.Join(workload.DefaultRunDir, "weft.lock"))
	if err == nil {
		_, err = fmt.Sscan(string(b), &n.pid)
	}
	return err
}

// restart kills the router, and returns how long it takes to launch it again.
func (n *node) restart(ctx context.Context) (time.Duration, error) {
	if err := syscall.Kill(n.pid, syscall.SIGKILL); err != nil {
		return 0, err
	}
	began := time.Now()
	err := n.launch(ctx, "--resume")
	return time.Since(began), err
}

// call sends a request to one of the host's UNIX sockets; see [api.Client.Do].
func (n *node) call(ctx context.Context, socket, method, path string, in, out any) error {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	if err := api.NewClient(fmt.Sprintf("/proc/%d/root%s", n.pid, socket)).Do(ctx, method, path, in, out); err != nil {
		return fmt.Errorf("%s: %s %s: %w", n.Name(), method, path, err)
	}
	return nil
}

// createNetwork creates a Docker network without a subnet, and returns the one that weft assigns to it.
func (n *node) createNetwork(ctx context.Context, name string) (netip.Prefix, error) {
	create := map[string]any{"Name": name, "Driver": "weft", "IPAM": map[string]string{"Driver": "weft"}}
	if err := n.call(ctx, dockerSocket, "POST", "/networks/create", create, nil); err != nil {
		return netip.Prefix{}, err
	}
	var network struct {
		IPAM struct{ Config [1]struct{ Gateway string } }
	}
	if err := n.call(ctx, dockerSocket, "GET", "/networks/"+name, nil, &network); err != nil {
		return netip.Prefix{}, err
	}
	// The first request for an address assigns the subnet. Docker would send it for the first container.
	request := map[string]string{"PoolID": "auto:" + network.IPAM.Config[0].Gateway}
	var reply struct {
		Address netip.Prefix
		Error   string
	}
	if err := n.call(ctx, plugin.DefaultSocket, "POST", "/IpamDriver.RequestAddress", request, &reply); err != nil {
		return netip.Prefix{}, err
	}
	if reply.Error != "" {
		return netip.Prefix{}, fmt.Errorf("%s: request an address in %s: %s", n.Name(), name, reply.Error)
	}
	request["Address"] = reply.Address.Addr().String()
	return reply.Address.Masked(), n.call(ctx, plugin.DefaultSocket, "POST", "/IpamDriver.ReleaseAddress", request, nil)
}

func (n *node) removeNetwork(ctx context.Context, name string) error {
	return n.call(ctx, dockerSocket, "DELETE", "/networks/"+name, nil, nil)
}

// container is a network namespace that is attached to the mesh.
type container struct {
	node *node
	name string
	addr netip.Addr
	took time.Duration // to attach it
}

func (c container) netNS() string { return "/run/" + c.name + ".netns" }
func (c container) path() string  { return "/workloads/" + workload.Key("cni", c.name, "eth0") }

// start attaches a new network namespace as a replica of the network's service. An invalid subnet means the default.
func (n *node) start(ctx context.Context, name, network string, subnet netip.Prefix) (container, error) {
	c, service := container{node: n, name: name}, network+"-web"
	request := workload.Request{
		Network: network,
		NetNS:   c.netNS(),
		Name:    name,
		Aliases: []string{service},
		Labels:  map[string]string{"weft.balance": service},
	}
	if subnet.IsValid() {
		request.Subnets = []netip.Prefix{subnet}
	}
	err := n.Do(func() (err error) { // netlab's workloads have more namespaces, and take too long to close
		err = errors.Join(os.WriteFile(c.netNS(), nil, 0o400), unix.Unshare(unix.CLONE_NEWNET))
		if err == nil {
			err = unix.Mount("/proc/thread-self/ns/net", c.netNS(), "", unix.MS_BIND, "")
		}
		if err == nil {
			request.NSID, err = host.NetNSID(c.netNS())
		}
		return err
	})
	if err != nil {
		return c, fmt.Errorf("create the network namespace of %s: %w", name, err)
	}
	var attached workload.Attachment
	began := time.Now()
	if err := n.call(ctx, routerSocket, "POST", c.path(), request, &attached); err != nil {
		return c, err
	}
	c.took = time.Since(began)
	if len(attached.Addresses) != 1 || len(attached.Warnings) > 0 {
		return c, fmt.Errorf("%s has the addresses %v and the warnings %q", name, attached.Addresses, attached.Warnings)
	}
	c.addr = attached.Addresses[0].Addr()
	return c, nil
}

func (c container) remove(ctx context.Context) error {
	if err := c.node.call(ctx, routerSocket, "DELETE", c.path(), nil, nil); err != nil {
		return err
	}
	return c.node.Do(func() error {
		return errors.Join(unix.Unmount(c.netNS(), unix.MNT_DETACH), os.Remove(c.netNS()))
	})
}

// reach waits until another container resets a connection from c, which only its own kernel does.
func (c container) reach(to container) error {
	return await(c.name+" to reach "+to.name, func() (bool, error) {
		err := c.node.InNetNS(c.netNS(), func() error {
			_, err := net.DialTimeout("tcp", netip.AddrPortFrom(to.addr, 80).String(), 50*time.Millisecond)
			return err
		})
		return errors.Is(err, syscall.ECONNREFUSED), nil
	})
}
