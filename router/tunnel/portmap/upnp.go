package portmap

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"strconv"
	"strings"
	"time"

	"github.com/huin/goupnp"
	"github.com/huin/goupnp/soap"
)

const (
	searchTimeout  = 2 * time.Second
	requestTimeout = 3 * time.Second
	maxResponse    = 128 << 10 // bytes; descriptions have a few thousand, and decoding can take 500 times as many
)

// httpClient contacts only the gateway: it ignores proxy settings, and follows no redirects.
var httpClient = http.Client{
	Timeout:       requestTimeout,
	Transport:     limitedTransport{&http.Transport{DisableKeepAlives: true}},
	CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
}

func init() { goupnp.HTTPClientDefault = &httpClient }

// limitedTransport truncates long responses.
type limitedTransport struct{ http.RoundTripper }

func (t limitedTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	resp, err := t.RoundTripper.RoundTrip(r)
	if err == nil {
		resp.Body = struct {
			io.Reader
			io.Closer
		}{io.LimitReader(resp.Body, maxResponse), resp.Body}
	}
	return resp, err
}

// upnp is the gatewayClient for UPnP-IGD. It calls the gateway's WAN connection service, which opens ports.
type upnp struct {
	soap        *soap.SOAPClient
	serviceType string
	localAddr   netip.Addr
	localPort   int
}

func connectUPnP(ctx context.Context, at Place, port int) (gatewayClient, netip.Addr, error) {
	description, err := discoverGateway(ctx, at)
	if err != nil {
		return nil, netip.Addr{}, fmt.Errorf("search by UPnP: %w", err)
	}
	return findService(ctx, at, description, port)
}

// searchRequest is an SSDP search for gateways. Its parameter is the destination.
const searchRequest = "M-SEARCH * HTTP/1.1\r\nHOST: %v\r\nMAN: \"ssdp:discover\"\r\nMX: 1\r\n" +
	"ST: urn:schemas-upnp-org:device:InternetGatewayDevice:1\r\n\r\n"

var ssdpGroup = netip.MustParseAddrPort("239.255.255.250:1900")

// discoverGateway returns the URL of the gateway's description. Responses from other devices are not read.
//
// It searches by unicast first: conntrack does not relate a unicast response to a multicast request, so a
// stateful firewall on this host would drop it. The unicast request opens the firewall even for a gateway
// that answers multicast only.
func discoverGateway(ctx context.Context, at Place) (*url.URL, error) {
	ctx, cancel := context.WithTimeout(ctx, searchTimeout)
	defer cancel()

	conn, err := net.ListenUDP("udp4", net.UDPAddrFromAddrPort(netip.AddrPortFrom(at.Host, 0)))
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()

	var failed []error
	gateway := netip.AddrPortFrom(at.Gateway, ssdpGroup.Port())
	// Each request is sent twice, because a datagram may be lost.
	targets := []netip.AddrPort{gateway, ssdpGroup, gateway, ssdpGroup}
	for _, to := range targets {
		if _, err := conn.WriteToUDPAddrPort(fmt.Appendf(nil, searchRequest, to), to); err != nil {
			failed = append(failed, err)
		}
	}
	if len(failed) == len(targets) {
		return nil, failed[0]
	}

	// Any device on the LAN may answer. Accept only a response from the gateway that names a URL on the gateway, so
	// that none can direct this host's requests elsewhere.
	for answer := make([]byte, 2048); ; {
		n, from, err := conn.ReadFromUDPAddrPort(answer)
		if err != nil {
			return nil, cmp.Or(ctx.Err(), err)
		}
		if from.Addr() != at.Gateway {
			continue
		}

		if r, err := http.ReadResponse(bufio.NewReader(bytes.NewReader(answer[:n])), nil); err == nil {
			r.Body.Close()
			if u, err := r.Location(); err == nil && isHTTPAt(u, at.Gateway) {
				return u, nil
			}
		}
	}
}

func isHTTPAt(u *url.URL, gateway netip.Addr) bool {
	a, err := netip.ParseAddr(u.Hostname())
	return err == nil && a == gateway && u.Scheme == "http"
}

// findService reads a gateway's description, and returns a client for the WAN connection that has a public address,
// with that address. Idle connections report none, or 0.0.0.0.
func findService(ctx context.Context, at Place, description *url.URL, port int) (gatewayClient, netip.Addr, error) {
	root, err := goupnp.DeviceByURLCtx(ctx, description)
	if err != nil {
		return nil, netip.Addr{}, err
	}

	// If no connection is usable, the error describes the last one that was tried.
	err = errors.New("it opens no ports")
	for _, name := range []string{"WANIPConnection:2", "WANIPConnection:1", "WANPPPConnection:1"} {
		serviceType := "urn:schemas-upnp-org:service:" + name
		for _, service := range root.Device.FindService(serviceType) {
			// The description must not direct requests to another host.
			if !service.ControlURL.Ok || !isHTTPAt(&service.ControlURL.URL, at.Gateway) {
				continue
			}

			client := upnp{soap: service.NewSOAPClient(), serviceType: serviceType, localAddr: at.Host, localPort: port}
			client.soap.HTTPClient = httpClient
			var outside netip.Addr
			if outside, err = client.externalAddr(ctx); err != nil {
				continue
			}
			if isGlobal(outside) {
				return client, outside, nil
			}
			err = fmt.Errorf("its external address %v is not public", outside)
		}
	}
	return nil, netip.Addr{}, err
}

func (u upnp) externalAddr(ctx context.Context) (netip.Addr, error) {
	var out struct{ NewExternalIPAddress string }
	if err := u.soap.PerformActionCtx(ctx, u.serviceType, "GetExternalIPAddress", nil, &out); err != nil {
		return netip.Addr{}, err
	}
	return netip.ParseAddr(out.NewExternalIPAddress)
}

func (u upnp) mappingIntact(ctx context.Context, outside netip.AddrPort) bool {
	// Only this error proves that the mapping is lost, because not every gateway has the action.
	const noSuchEntryInArray = 714
	if a, err := u.externalAddr(ctx); err != nil || a != outside.Addr() {
		return false
	}
	return faultCode(u.onMapping(ctx, "GetSpecificPortMappingEntry", "udp", outside.Port(), nil)) != noSuchEntryInArray
}

func (u upnp) mappingTarget(ctx context.Context, port uint16) (netip.Addr, bool) {
	var entry struct {
		NewInternalClient string `xml:"NewInternalClient"`
		NewLeaseDuration  string `xml:"NewLeaseDuration"`
	}
	// After an error the fields are empty, which makes the address invalid.
	_ = u.onMapping(ctx, "GetSpecificPortMappingEntry", "udp", port, &entry)
	host, _ := netip.ParseAddr(entry.NewInternalClient)
	return host, entry.NewLeaseDuration == "0"
}

// watchAnnouncements returns immediately: UPnP's events would need an HTTP server on the LAN.
func (upnp) watchAnnouncements(context.Context, func()) error { return nil }

func (u upnp) addMapping(ctx context.Context, transport string, wanted uint16) (uint16, time.Duration, error) {
	const (
		conflictInMappingEntry       = 718
		onlyPermanentLeasesSupported = 725
	)

	err := u.callAddPortMapping(ctx, transport, wanted, leaseTime)
	// A duration of zero makes the mapping permanent.
	if faultCode(err) == onlyPermanentLeasesSupported {
		err = u.callAddPortMapping(ctx, transport, wanted, 0)
	}
	if faultCode(err) == conflictInMappingEntry {
		return 0, 0, errTaken
	}
	return wanted, leaseTime, err
}

func (u upnp) callAddPortMapping(ctx context.Context, transport string, port uint16, lease time.Duration) error {
	return u.soap.PerformActionCtx(ctx, u.serviceType, "AddPortMapping", &struct {
		NewRemoteHost, NewExternalPort, NewProtocol, NewInternalPort               string
		NewInternalClient, NewEnabled, NewPortMappingDescription, NewLeaseDuration string
	}{
		NewExternalPort:           strconv.Itoa(int(port)),
		NewProtocol:               strings.ToUpper(transport),
		NewInternalPort:           strconv.Itoa(u.localPort),
		NewInternalClient:         u.localAddr.String(),
		NewEnabled:                "1",
		NewPortMappingDescription: "weft",
		NewLeaseDuration:          strconv.Itoa(int(lease / time.Second)),
	}, nil)
}

// faultCode returns the UPnP error code in err, or 0 if there is none.
func faultCode(err error) int {
	if f := (*soap.SOAPFaultError)(nil); errors.As(err, &f) {
		return f.Detail.UPnPError.Errorcode
	}
	return 0
}

func (u upnp) deleteMapping(ctx context.Context, transport string, port uint16) error {
	return u.onMapping(ctx, "DeletePortMapping", transport, port, nil)
}

// onMapping performs an action whose arguments name one mapping, and decodes the response into out, if not nil.
func (u upnp) onMapping(ctx context.Context, action, transport string, port uint16, out any) error {
	return u.soap.PerformActionCtx(ctx, u.serviceType, action, &struct {
		NewRemoteHost, NewExternalPort, NewProtocol string
	}{
		NewExternalPort: strconv.Itoa(int(port)),
		NewProtocol:     strings.ToUpper(transport),
	}, out)
}
