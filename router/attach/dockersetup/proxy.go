package dockersetup

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"

	"golang.org/x/sync/errgroup"

	"weft/api"
	"weft/docker"
	"weft/docker/proxy"
	"weft/internal/relisten"
	"weft/ipam"
)

// ProxyOptions are the settings of a Proxy.
type ProxyOptions struct {
	Disabled bool
	Socket   string   // path of the default UNIX socket
	Hosts    []string // additional listeners: tcp://address:port or unix:///path
	TLS      proxy.TLSFiles
	Rewrite  proxy.Options // how requests are rewritten; Dial, Backend and Log are filled in

	Listeners *relisten.Set // opens Hosts
}

// Proxy serves the Docker API to clients whose containers should join the mesh. It implements proxy.Backend.
type Proxy struct {
	opts     ProxyOptions
	log      *slog.Logger
	docker   *docker.Client
	space    Space
	networks *Network

	mu      sync.Mutex // guards sockets
	sockets []string   // the UNIX sockets that this proxy has created
}

// NewProxy returns a Proxy that creates Docker networks through nw, and shares its Docker client.
func NewProxy(nw *Network, opts ProxyOptions) *Proxy {
	return &Proxy{opts: opts, log: nw.opts.Log, docker: nw.opts.Docker, space: nw.opts.Space, networks: nw}
}

// Listen opens the listeners given with -H, and the default socket, whose failure is not fatal.
func (p *Proxy) Listen(ctx context.Context) (listeners []net.Listener, err error) {
	if p.opts.Disabled {
		return nil, nil
	}

	// If the setting is tolerated, Listeners keeps retrying instead of returning an error.
	for _, host := range p.opts.Hosts {
		open := func(ctx context.Context) (net.Listener, error) { return p.listenOn(ctx, host) }
		l, err := p.opts.Listeners.Listen(ctx, "proxy-listen", host, open)
		if err != nil {
			for _, l := range listeners {
				l.Close()
			}
			return nil, err
		}
		listeners = append(listeners, l)
	}

	if l, err := p.listenUnix(ctx, p.opts.Socket); err != nil {
		p.log.Error("cannot serve the Docker API proxy; `weft env` will not work", "err", err)
	} else {
		listeners = append(listeners, l)
	}
	return listeners, nil
}

// listenOn opens the listener for one -H, which is tcp://ADDRESS:PORT, served with TLS, or unix:///PATH.
func (p *Proxy) listenOn(ctx context.Context, host string) (net.Listener, error) {
	failed := func(reason string) error {
		return api.Conflict("give another address with -H", "cannot serve the Docker API at %s: %s", host, reason)
	}

	path, isSocket := strings.CutPrefix(host, "unix://")
	if !isSocket {
		conf, err := proxy.TLSConfig(p.opts.TLS)
		if err != nil {
			return nil, &api.Error{
				Err:        err,
				HintText:   "check the files of --tlscacert, --tlscert and --tlskey",
				HTTPStatus: http.StatusConflict,
			}
		}
		l, err := new(net.ListenConfig).Listen(ctx, "tcp", strings.TrimPrefix(host, "tcp://"))
		if err != nil {
			return nil, failed(err.Error())
		}
		return tls.NewListener(l, conf), nil
	}

	// Docker's socket is free while Docker is down, so the dial below would not detect it.
	if SamePath(path, p.docker.Socket()) {
		return nil, failed("that is Docker's own socket")
	}
	if c, err := new(net.Dialer).DialContext(ctx, "unix", path); err == nil {
		c.Close()
		return nil, failed("the socket is in use")
	}

	// The socket's directory may be under /run, which a reboot empties.
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return nil, failed(err.Error())
	}
	l, err := p.listenUnix(ctx, path)
	if err != nil {
		return nil, failed(err.Error())
	}
	return l, nil
}

// listenUnix creates a socket for the users of Docker's own.
func (p *Proxy) listenUnix(ctx context.Context, path string) (net.Listener, error) {
	l, err := api.ListenUnix(ctx, path)
	if err != nil {
		return nil, err
	}

	p.mu.Lock()
	p.sockets = append(p.sockets, path)
	p.mu.Unlock()

	p.copySocketOwner()
	return l, nil
}

// copySocketOwner gives the proxy's UNIX sockets the owner and mode of Docker's socket.
func (p *Proxy) copySocketOwner() {
	info, err := os.Stat(p.docker.Socket())
	// Docker's socket may not exist yet, or may not be on this host.
	if err != nil {
		return
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	for _, socket := range p.sockets {
		err = os.Chmod(socket, info.Mode().Perm()&0o660)
		if own, ok := info.Sys().(*syscall.Stat_t); ok && err == nil {
			err = os.Chown(socket, int(own.Uid), int(own.Gid))
		}
		if err != nil {
			p.log.Warn("cannot give Docker's users access to the API proxy", "err", err)
		}
	}
}

// Serve proxies Docker API requests on listeners until ctx is canceled.
func (p *Proxy) Serve(ctx context.Context, listeners []net.Listener) error {
	if len(listeners) == 0 {
		return nil
	}

	opts := p.opts.Rewrite
	opts.Dial, opts.Backend, opts.Log = p.docker.Dial, p, p.log
	server := proxy.New(opts)

	group, ctx := errgroup.WithContext(ctx)
	for _, l := range listeners {
		group.Go(func() error { return server.Serve(ctx, l) })
	}
	group.Go(func() error {
		// Docker recreates its socket when it starts, perhaps with another owner.
		for ctx.Err() == nil {
			changed := p.networks.dockerChanged.Next()
			p.copySocketOwner()
			select {
			case <-ctx.Done():
			case <-changed:
			}
		}
		return nil
	})
	return group.Wait()
}

// Endpoints returns the networks and addresses for a WEFT_CIDR value, which has the syntax of `weft attach`. An
// empty value selects the default subnet.
func (p *Proxy) Endpoints(ctx context.Context, cidrs string) ([]proxy.Endpoint, error) {
	if !p.space.DefaultSubnet().IsValid() {
		return nil, errors.New(
			"cannot allocate an address: this host has not joined a mesh yet (`weft status` shows why)")
	}

	var out []proxy.Endpoint
	for word := range strings.FieldsSeq(cmp.Or(cidrs, "net:default")) {
		arg, err := ipam.ParseAddrArg(word)
		if err != nil {
			return nil, fmt.Errorf("WEFT_CIDR: %w", err)
		}

		// net:default selects the default subnet, net:CIDR another subnet, and ip:CIDR a static address.
		subnet := p.space.DefaultSubnet()
		endpoint := proxy.Endpoint{}
		switch arg.Kind {
		case ipam.ArgNet:
			subnet = arg.Prefix
			if meshRange := p.space.Range(); !meshRange.Overlaps(subnet) {
				return nil, fmt.Errorf("WEFT_CIDR: cannot allocate an address in %v, "+
					"which is outside the mesh's range %v: "+
					"give a static address, as in ip:%v/%d", subnet, meshRange, subnet.Addr().Next(), subnet.Bits())
			}
		case ipam.ArgIP:
			subnet, endpoint.Addr = arg.Prefix.Masked(), arg.Prefix.Addr()
		}

		// Docker knows addresses only by their network, so each subnet needs one.
		if endpoint.Network, err = p.ensureSubnetNetwork(ctx, subnet); err != nil {
			return nil, err
		}
		if slices.ContainsFunc(out, func(other proxy.Endpoint) bool { return other.Network == endpoint.Network }) {
			return nil, fmt.Errorf("WEFT_CIDR has two addresses in %v, "+
				"but Docker allows only one per network (add more with `weft attach`)", subnet)
		}
		out = append(out, endpoint)
	}
	return out, nil
}

// ensureSubnetNetwork returns the name of weft's own Docker network for a subnet, creating it if necessary. It never
// reuses a user's network, which may have other settings.
func (p *Proxy) ensureSubnetNetwork(ctx context.Context, subnet netip.Prefix) (string, error) {
	name := driverName
	if subnet != p.space.DefaultSubnet() {
		name = NetworkName(subnet)
	}

	all, err := p.docker.NetworkConfigs(ctx, driverName)
	if err != nil || hasNetwork(all, name, subnet) {
		return name, err
	}

	// Pool returns an error if the driver would refuse a network with this subnet.
	if _, err := p.networks.opts.Driver.Pool(ctx, subnet); err != nil {
		return "", fmt.Errorf("WEFT_CIDR: %w", err)
	}
	_, err = p.networks.ensureNetwork(ctx, name, subnet)
	return name, err
}

// NetworkName returns the name of the Docker network that the proxy creates for a subnet, such as
// "weft-10.32.1.0-24".
func NetworkName(subnet netip.Prefix) string {
	return driverName + "-" + strings.ReplaceAll(subnet.String(), "/", "-")
}

// Connect connects a container to an additional network.
func (p *Proxy) Connect(ctx context.Context, container string, e proxy.Endpoint) error {
	return p.docker.Connect(ctx, container, e.Network, e.Addr)
}

// Remove removes a container that has not started.
func (p *Proxy) Remove(ctx context.Context, container string) error {
	return p.docker.Remove(ctx, container)
}

// SamePath reports whether two files, which need not exist, are in the same place: /var/run is usually
// a link to /run.
func SamePath(a, b string) bool {
	resolve := func(path string) string {
		if dir, err := filepath.EvalSymlinks(filepath.Dir(path)); err == nil {
			return filepath.Join(dir, filepath.Base(path))
		}
		return filepath.Clean(path)
	}
	return resolve(a) == resolve(b)
}
