package integration

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"slices"

	"weft/internal/netlab"
)

// verdictChecks compare `weft doctor SOURCE TARGET:80` with the model, for each path between connected hosts and in
// both IP versions. They run once real connections on the same paths have matched it.
func (l *projectLab) verdictChecks() (checks []func() error) {
	for _, p := range l.paths() {
		if !l.connected(p.from.host, p.to.host) || len(p.from.addrs) == 0 {
			continue
		}
		network := p.network
		if _, shared := p.from.addrs[network]; !shared {
			network = slices.Min(slices.Collect(maps.Keys(p.from.addrs)))
		}
		for _, ipv6 := range []bool{false, true} {
			checks = append(checks, func() error {
				want := l.permits(p.from, p.to, p.network)
				d, err := askDoctor(p.from.host, p.from.addr(network, ipv6), p.to.addr(p.network, ipv6))
				if err != nil || len(d) != 1 || d[0].OK != want {
					return fmt.Errorf("%v: doctor says %+v (%v), but the connection works: %t", p, d, err, want)
				}
				return nil
			})
		}
	}
	return checks
}

// askDoctor uses the API, because a process for each path would be too slow.
func askDoctor(h *netlab.Host, from, to netip.Addr) (d diagnosis, err error) {
	dial := func(context.Context, string, string) (c net.Conn, err error) {
		err = h.Do(func() (err error) { c, err = net.Dial("unix", "/run/weft/weft.sock"); return err })
		return c, err
	}
	client := http.Client{Transport: &http.Transport{DialContext: dial, DisableKeepAlives: true}}
	q := url.Values{"source": {from.String()}, "target": {netip.AddrPortFrom(to, 80).String()}}
	resp, err := client.Get("http://weft/doctor/access?" + q.Encode())
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	err = json.NewDecoder(resp.Body).Decode(&d)
	return d, err
}
