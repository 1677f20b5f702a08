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
	for _, path := range l.paths() {
		if !l.connected(path.from.host, path.to.host) || len(path.from.addrs) == 0 {
			continue
		}

		network := path.network
		if _, shared := path.from.addrs[network]; !shared {
			network = slices.Min(slices.Collect(maps.Keys(path.from.addrs)))
		}
		for _, ipv6 := range []bool{false, true} {
			checks = append(checks, func() error {
				want := l.permits(path.from, path.to, path.network)
				d, err := askDoctor(path.from.host, path.from.addr(network, ipv6), path.to.addr(path.network, ipv6))
				if err != nil || len(d) != 1 || d[0].OK != want {
					return fmt.Errorf("%v: doctor says %+v (%v), but the connection works: %t", path, d, err, want)
				}
				return nil
			})
		}
	}
	return checks
}

// dueVerdictChecks returns this step's share of verdictChecks. For each of them, doctor asks every host who owns the
// two addresses, so all together would take most of the test's time.
func (l *projectLab) dueVerdictChecks() (due []func() error) {
	const stepsPerCycle = 7 // odd, so that each step has both IP versions
	for i, check := range l.verdictChecks() {
		if i%stepsPerCycle == l.steps%stepsPerCycle {
			due = append(due, check)
		}
	}
	return due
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
