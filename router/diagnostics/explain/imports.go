package explain

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"sync"
	"syscall"
	"time"

	"weft/api/doctor"
	"weft/router/expose"
	"weft/router/expose/forwarder"
)

// An import accepts every connection before it dials its server, so only a probe from this host can show whether it
// works. That probe has the source and the destination of the import's own connections, which any member can cause.
// Unlike a probe from a workload, it may therefore be sent for an RPC.

// importTimeout covers one retransmission of a SYN. Three probes must end within QueryTimeout.
const importTimeout = 1500 * time.Millisecond

var errNoAnswer = errors.New("no answer")

// examineImports returns a result for each of the first maxExplained imports that cannot reach its server.
func (ex *Explainer) examineImports(ctx context.Context) (out []doctor.Result) {
	imports := ex.opts.Imports()
	results := make([]doctor.Result, min(len(imports), maxExplained))
	var wg sync.WaitGroup
	for i := range results {
		wg.Go(func() { results[i] = checkImport(ctx, imports[i]) })
	}
	wg.Wait()

	for i, r := range results {
		if r.Text != "" {
			r.Text = "the import " + imports[i].At + " " + r.Text
			out = append(out, r)
		}
	}
	return out
}

// checkImport probes the server of an import. The result is zero if that answers. Its text follows the import's name.
func checkImport(ctx context.Context, imp expose.Import) doctor.Result {
	_, err := probeServer(ctx, imp.Server, imp.Backends)
	if err == nil {
		return doctor.Result{}
	}
	failure := "cannot reach its server " + imp.Server

	// If the server answers only localhost, a firewall blocks the import's source. Rules against spoofing do that,
	// because the source is link-local. The first probe is repeated, in case the server has just started.
	if server, _ := probeServer(ctx, imp.Server, forwarder.BackendList{}); server.IsValid() {
		if _, err := probeServer(ctx, imp.Server, imp.Backends); err == nil {
			return doctor.Result{}
		}
		if server.Addr().IsLoopback() && imp.Backends.Sources != nil {
			return blockedSource(failure, imp.Backends.Sources, server)
		}
	}

	// The server may be off on purpose. On loopback, however, that would cause a refusal, and not silence.
	result := doctor.Note("ports", fmt.Sprintf("%s: %v", failure, err),
		"check that the server runs, and that no firewall on this host or on the server's drops the connection")
	host, _, _ := net.SplitHostPort(imp.Server)
	isLocal := host == "localhost" || parseAddr(host).IsLoopback()
	if isLocal && errors.Is(err, errNoAnswer) {
		result.OK, result.Note = false, false
	}
	return result
}

// blockedSource is the result for an import whose source address cannot reach a server on loopback. sources are as in
// [forwarder.BackendList].
func blockedSource(failure string, sources []netip.Addr, server netip.AddrPort) doctor.Result {
	program, source := "iptables", sources[0]
	if server.Addr().Is6() {
		program, source = "ip6tables", sources[1]
	}
	return doctor.Bad("ports",
		fmt.Sprintf("%s: it connects from %v, which this host's firewall blocks on loopback", failure, source),
		fmt.Sprintf("allow that, and add the rules to the firewall's configuration; with iptables: "+
			"%[1]s -I INPUT -i lo -s %[2]v -p tcp --dport %[3]d -j ACCEPT && "+
			"%[1]s -I OUTPUT -o lo -d %[2]v -p tcp --sport %[3]d -j ACCEPT", program, source, server.Port()))
}

// probeServer is probeTCP for a HOST:PORT outside the mesh. It returns the address that has answered.
func probeServer(ctx context.Context, server string, from forwarder.BackendList) (netip.AddrPort, error) {
	dialer := net.Dialer{Deadline: time.Now().Add(importTimeout)}
	dialer.Control = func(network, address string, conn syscall.RawConn) error {
		return errors.Join(withholdACK(network, address, conn), from.AvoidLoopbackSource(network, address, conn))
	}

	conn, err := dialer.DialContext(ctx, "tcp", server)
	switch {
	case err == nil:
		defer conn.Close()
		return netip.ParseAddrPort(conn.RemoteAddr().String())
	// The error is that of the name's first address, which may be the refusal of ::1.
	case !time.Now().Before(dialer.Deadline):
		err = errNoAnswer
	case errors.Is(err, syscall.ECONNREFUSED):
		err = errRefused
	}
	return netip.AddrPort{}, err
}
