package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"weft/api/workload"
	"weft/dev/bench/harness"
	"weft/docker/plugin"
	"weft/host/netns"
)

const dockerSocket = "/run/docker.sock"

// node is a host with Docker and a router.
type node struct{ *harness.Router }

// restart kills the router, and returns how long it takes to launch it again.
func (n *node) restart(ctx context.Context) (time.Duration, error) {
	if err := n.Kill(); err != nil {
		return 0, err
	}
	began := time.Now()
	err := n.Launch(ctx, "--resume")
	return time.Since(began), err
}

// call is Call with a time limit.
func (n *node) call(ctx context.Context, socket, method, path string, in, out any) error {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	return n.Call(ctx, socket, method, path, in, out)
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
	c := container{node: n, name: name}
	service := network + "-web"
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

	// This is a bare namespace, because netlab's workloads have more namespaces, and take too long to close.
	err := n.Do(func() (err error) {
		err = errors.Join(os.WriteFile(c.netNS(), nil, 0o400), unix.Unshare(unix.CLONE_NEWNET))
		if err == nil {
			err = unix.Mount("/proc/thread-self/ns/net", c.netNS(), "", unix.MS_BIND, "")
		}
		if err == nil {
			request.NSID, err = netns.ID(c.netNS())
		}
		return err
	})
	if err != nil {
		return c, fmt.Errorf("create the network namespace of %s: %w", name, err)
	}

	var attached workload.Attachment
	began := time.Now()
	if err := n.call(ctx, harness.Socket, "POST", c.path(), request, &attached); err != nil {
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
	if err := c.node.call(ctx, harness.Socket, "DELETE", c.path(), nil, nil); err != nil {
		return err
	}
	return c.node.Do(func() error {
		return errors.Join(unix.Unmount(c.netNS(), unix.MNT_DETACH), os.Remove(c.netNS()))
	})
}

// reach waits until another container resets a connection from c, which only its own kernel does.
func (c container) reach(to container) error {
	return harness.Await(patience, pollInterval, func() error {
		err := c.node.InNetNS(c.netNS(), func() error {
			_, err := net.DialTimeout("tcp", netip.AddrPortFrom(to.addr, 80).String(), 50*time.Millisecond)
			return err
		})
		if !errors.Is(err, syscall.ECONNREFUSED) {
			return fmt.Errorf("%s does not reach %s: %w", c.name, to.name, err)
		}
		return nil
	})
}
