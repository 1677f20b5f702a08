package docker

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"net/netip"
	"os"
	"path"
	"slices"

	"github.com/moby/moby/api/types/network"
	"github.com/moby/moby/api/types/system"
	"github.com/moby/moby/client"
	"github.com/moby/moby/client/pkg/versions"
)

// Binding is a port of a container that -p or -P asks Docker to publish. It has the JSON of Docker's calls to a driver.
type Binding struct {
	Proto  uint8      `json:"Proto"`  // the IP protocol number
	Port   uint16     `json:"Port"`   // the container's
	HostIP netip.Addr `json:"HostIP"` // invalid: the default of the bridge that publishes it
}

// String returns the container's port as an access rule has it, such as 80/tcp.
func (b Binding) String() string {
	return fmt.Sprint(b.Port, map[uint8]string{6: "/tcp", 17: "/udp", 132: "/sctp"}[b.Proto])
}

var protocolNumbers = map[network.IPProtocol]uint8{network.TCP: 6, network.UDP: 17, network.SCTP: 132}

// portSettings are the settings of a container that publish ports, with the keys of Docker's own files.
type portSettings struct {
	PortBindings    network.PortMap `json:"PortBindings"`
	PublishAllPorts bool            `json:"PublishAllPorts"`
	Config          struct {
		ExposedPorts network.PortSet `json:"ExposedPorts"`
	} `json:"Config"`
}

// bindings returns the requested bindings, sorted by port.
func (s portSettings) bindings() (all []Binding) {
	for p, requests := range s.PortBindings {
		for _, r := range requests {
			all = append(all, Binding{protocolNumbers[p.Proto()], p.Num(), r.HostIP})
		}
	}
	// -P covers only the ports that -p does not.
	for p := range s.Config.ExposedPorts {
		if s.PublishAllPorts && len(s.PortBindings[p]) == 0 {
			all = append(all, Binding{Proto: protocolNumbers[p.Proto()], Port: p.Num()})
		}
	}

	slices.SortFunc(all, func(a, b Binding) int {
		return cmp.Or(cmp.Compare(a.Port, b.Port), cmp.Compare(a.Proto, b.Proto))
	})
	return all
}

// StoredBindings returns Container.Requested of a container that is starting, given its full ID. No API reports them
// then: an inspection blocks, and the list has only the ports of running containers. So it reads Docker's files, whose
// format is not documented, and the caller must cope with an error.
func (c *Client) StoredBindings(ctx context.Context, id string) ([]Binding, error) {
	info, err := c.info(ctx)
	if err != nil {
		return nil, err
	}

	var stored portSettings
	for _, name := range []string{"hostconfig.json", "config.v2.json"} {
		data, err := os.ReadFile(path.Join(c.daemonRoot(), info.DockerRootDir, "containers", id, name))
		if err == nil {
			err = json.Unmarshal(data, &stored)
		}
		if err != nil {
			return nil, fmt.Errorf("read the container's ports: %w", err)
		}
	}
	return stored.bindings(), nil
}

// LacksProxy reports whether Docker is known to run with userland-proxy=false, which it reveals since version 29.5.
func (c *Client) LacksProxy(ctx context.Context) bool {
	info, err := c.info(ctx)
	if err != nil || info.FirewallBackend == nil || versions.LessThan(info.ServerVersion, "29.5") {
		return false
	}
	return !slices.Contains(info.FirewallBackend.Info, [2]string{"EnableUserlandProxy", "true"})
}

// info returns the daemon's settings. They are read once for each of its runs, because that is slow.
func (c *Client) info(ctx context.Context) (info *system.Info, err error) {
	err = c.callAPI(ctx, func(api *engine) error {
		if info = api.info.Load(); info != nil {
			return nil
		}
		r, err := api.Info(ctx, client.InfoOptions{})
		if err == nil {
			info = &r.Info
			api.info.Store(info)
		}
		return err
	})
	return info, err
}
