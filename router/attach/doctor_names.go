package attach

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/netip"
	"slices"
	"strings"
	"time"

	"weft/api/doctor"
	"weft/dns"
	"weft/docker"
	"weft/host"
	"weft/host/netns"
	"weft/internal/prefixes"
)

const (
	// lookupTimeout bounds one DNS query, and the read of a container's resolv.conf.
	lookupTimeout = 2 * time.Second
	// maxResolvConf is the size limit of a container's resolv.conf.
	maxResolvConf = 64 << 10
)

// dockerResolver is the address of Docker's embedded DNS server in a container.
var dockerResolver = netip.MustParseAddr("127.0.0.11")

// testNames resolves the container's own name and that of a container on another host, as a program in
// the container would.
func (ex Examiner) testNames(
	ctx context.Context, a *attachment, self docker.Container, peers []ProbeTarget, result *doctor.Container,
) {
	result.NoNames = !ex.opts.listensForDNS()
	if result.NoNames {
		return
	}
	var named bool
	result.FQDN, named = a.mainName()
	if !named {
		return
	}

	servers, err := ex.dnsServers(ctx, a, self)
	if err != nil {
		result.Lookup, result.Rewritten = err.Error(), true
		return
	}

	resolver := stubResolver{
		netNS:   a.NetNS,
		servers: servers,
		isPlausible: func(server, answer netip.Addr) bool {
			// Docker answers some names with a bridge address. Other servers may answer every name.
			inSubnet := prefixes.AnyContains(a.Addrs, answer)
			return server == dockerResolver || inSubnet || ex.opts.Space.Range().Contains(answer) ||
				host.VirtualRange.Contains(answer)
		},
	}
	resolver.resolve(ctx, result)

	if result.Lookup == "" && result.Stalls == "" && len(peers) > 0 && peers[0].Remote && peers[0].FQDN != "" {
		// Docker's own resolver cannot know the name of a container on another host.
		result.FQDN = peers[0].FQDN
		resolver.resolve(ctx, result)
	}

	// On a weft network, a container's resolv.conf names Docker's resolver first, unless something has rewritten it.
	result.Rewritten = len(a.Networks) > 0 && servers[0].Addr() != dockerResolver
}

// Resolve returns what DNS answers for a short name in the local container that has a mesh address. It returns nothing
// if there is no answer, or if the container is not on several Docker networks, so that there is no choice to make.
func (ex Examiner) Resolve(ctx context.Context, client netip.Addr, name string) []netip.Addr {
	a := ex.findByNameOrAddr(client.String())
	if a == nil || !a.running || len(a.Docker.Networks) < 2 {
		return nil
	}
	// The check of the container's own name reports a resolver that fails.
	addrs, _ := stubResolver{netNS: a.NetNS}.query(ctx, netip.AddrPortFrom(dockerResolver, 53), name+".")
	return addrs
}

// dnsServers returns the servers in the container's resolv.conf, as its processes see that file. A bare
// namespace has no such file, so weft's own server is tested.
func (ex Examiner) dnsServers(ctx context.Context, a *attachment, self docker.Container) ([]netip.AddrPort, error) {
	if !a.isDocker() {
		weftServers := ex.opts.DNS.Listening()
		// Prefer the gateway address, unless the server listens only on specific other addresses.
		gateway := netip.AddrPortFrom(host.BridgeAddr, 53)
		if len(weftServers) == 0 || slices.Contains(weftServers, gateway) || weftServers[0].Addr().IsUnspecified() {
			return []netip.AddrPort{gateway}, nil
		}
		return weftServers[:1], nil
	}

	// Without an inspection, take the PID from the stored namespace path.
	pid := self.PID
	if pid == 0 {
		pid = pidOfNetNS(a.NetNS)
	}

	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	conf, err := netns.ReadFile(ctx, pid, "/etc/resolv.conf", maxResolvConf)
	// Without the file, C libraries query localhost.
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}

	var servers []netip.AddrPort
	for _, addr := range dns.ClientServers(conf) {
		servers = append(servers, netip.AddrPortFrom(addr, 53))
	}
	return servers, nil
}

// stubResolver resolves names in a network namespace as glibc does: it tries the servers in order, and
// the first positive or negative answer is final.
type stubResolver struct {
	netNS       string
	servers     []netip.AddrPort
	isPlausible func(server, answer netip.Addr) bool
}

// resolve looks up result.FQDN, and sets the result's Server, Stalls and Lookup.
func (r stubResolver) resolve(ctx context.Context, result *doctor.Container) {
	name := strings.TrimSuffix(result.FQDN, ".")
	var failures []string
	for _, server := range r.servers {
		addrs, err := r.query(ctx, server, result.FQDN)
		if err != nil {
			// A timeout is reported even if a later server answers, because it delays every lookup.
			if e, ok := errors.AsType[net.Error](err); ok && e.Timeout() {
				result.Stalls = server.Addr().String()
			}
			if e, ok := errors.AsType[*net.OpError](err); ok {
				// The inner error omits the socket's addresses.
				err = e.Err
			}
			failures = append(failures, fmt.Sprintf("its DNS server %v does not answer (%v)", server.Addr(), err))
			continue
		}

		result.Server = server.Addr().String()
		switch {
		case len(addrs) == 0:
			failures = append(failures, fmt.Sprintf("its DNS server %s cannot resolve %s", result.Server, name))
		case !slices.ContainsFunc(addrs, func(a netip.Addr) bool { return r.isPlausible(server.Addr(), a) }):
			failures = append(failures, fmt.Sprintf("its DNS server %s resolves %s to %v, outside the mesh",
				result.Server, name, addrs[0]))
		default:
			return
		}

		// A wrong answer is final too, so the remaining servers are not tried.
		break
	}
	result.Lookup = strings.Join(failures, ", and ")
}

func (r stubResolver) query(ctx context.Context, server netip.AddrPort, fqdn string) ([]netip.Addr, error) {
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()

	var conn net.Conn
	err := netns.RunInside(r.netNS, func() (err error) {
		conn, err = new(net.Dialer).DialContext(ctx, "udp", server.String())
		return err
	})
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	return dns.QueryAddrs(ctx, conn, fqdn)
}
