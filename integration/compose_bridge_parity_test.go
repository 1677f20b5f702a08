package integration

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"weft/internal/netlab"
)

// composeSetup is a Compose project that must behave alike on Docker bridges and on weft.
type composeSetup struct {
	project  string
	networks string            // YAML; DRIVER and SUBNET(N) are replaced
	services map[string]string // YAML of each, besides its image and command
	second   []string          // the services that run on the second weft host
	names    []string          // queried besides each service's name, container name and hostname
}

var composeSetups = []composeSetup{
	{
		project:  "shop",
		networks: `front: {enable_ipv6: true, SUBNET(1)}, back: {internal: true, SUBNET(2)}`,
		services: map[string]string{
			"proxy": `networks: [front]`,
			"web":   `hostname: node1.example.test, networks: {front: {aliases: [auth.api, www]}, back: {aliases: [app]}}`,
			"db":    `networks: [back]`,
		},
		second: []string{"proxy", "db"},
		names: []string{"node1", "node1.example.test", "auth.api", "www", "app", "web.shop_front", "web.shop_back", "db.shop_back", "app.shop_front",
			"auth.api.shop_front", "outside.example"},
	},
	{
		project:  "links",
		networks: `default: {SUBNET(3)}`,
		services: map[string]string{
			"client": `links: ["mine:db"], external_links: ["db:far", "nobody:gone"]`,
			"mine":   `networks: [default]`,
			"db":     `networks: {default: {aliases: [gone]}}`,
		},
		second: []string{"db"},
		names:  []string{"far", "gone", "db.links_default", "far.links_default"},
	},
	{
		project:  "mixed", // Docker tries networks in alphabetical order
		networks: `bridged: {ipam: {config: [{subnet: 192.168.200.0/24}]}}, meshed: {SUBNET(4)}`,
		services: map[string]string{
			"api":   `networks: [bridged, meshed]`,
			"cache": `networks: [bridged]`,
			"store": `networks: {meshed: {aliases: [cache]}}`,
		},
		second: []string{"store"},
		names:  []string{"cache.mixed_bridged", "cache.mixed_meshed"},
	},
	{
		project:  "dual",
		networks: `default: {enable_ipv6: true, DRIVER}, inner: {enable_ipv6: true, internal: true, DRIVER}`,
		services: map[string]string{"app": `networks: [default, inner]`, "db": `networks: [inner]`},
		second:   []string{"db"},
		names:    []string{"app.dual_default", "app.dual_inner"},
	},
	withoutSubnet("production", "db"),
	withoutSubnet("staging", "app"),
}

func withoutSubnet(project, second string) composeSetup {
	return composeSetup{
		project:  project,
		networks: `default: {DRIVER}`,
		services: map[string]string{"app": `networks: [default]`, "db": `networks: [default]`},
		second:   []string{second},
		names:    []string{"db." + project + "_default"},
	}
}

// file returns the Compose file for a network driver.
func (s composeSetup) file(driver string) string {
	plain := "driver: bridge"
	subnet := "driver: bridge, ipam: {config: [{subnet: 10.33.$1.0/24}]}"
	if driver == "weft" {
		plain = "driver: weft, ipam: {driver: weft}"
		subnet = "driver: weft, ipam: {driver: weft, config: [{subnet: 10.33.$1.0/24}]}"
	}

	networks := regexp.MustCompile(`SUBNET\((\d)\)`).ReplaceAllString(s.networks, subnet)
	text := "networks: {" + strings.ReplaceAll(networks, "DRIVER", plain) + "}\nservices:\n"
	for name, rest := range s.services {
		text += fmt.Sprintf("  %s: {image: busybox, command: httpd -f -h /bin, stop_signal: SIGKILL, %s}\n", name, rest)
	}
	return text
}

// up starts some of the services on a host.
func (s composeSetup) up(t *testing.T, h *netlab.Host, driver string, services []string) {
	path := "/run/" + s.project + ".yaml"
	if err := h.WriteFile(path, []byte(s.file(driver)), 0o644); err != nil {
		t.Error(err)
		return
	}
	out, stderr, err := h.Run(append([]string{"docker-compose", "-p", s.project, "-f", path, "up", "-d"}, services...)...)
	if err != nil {
		t.Errorf("%s: start %s: %v\n%s%s", h.Name(), s.project, err, out, stderr)
	}
}

// deployed is a running container of a composeSetup.
type deployed struct {
	host                *netlab.Host
	name, hostname, pid string
	addrs               map[string]string // network names by address
}

func deployedOn(t *testing.T, hs ...*netlab.Host) (all []deployed) {
	t.Helper()
	const format = `{{slice .Name 1}} {{.Config.Hostname}} {{.State.Pid}}{{range $n, $e := .NetworkSettings.Networks}} {{$e.IPAddress}} {{$n}}` +
		// The length check excludes the text "invalid IP".
		`{{if gt (len (print $e.GlobalIPv6Address)) 10}} {{$e.GlobalIPv6Address}} {{$n}}/IPv6{{end}}{{end}}`
	for _, h := range hs {
		ids := strings.Fields(docker(t, h, "ps", "-q"))
		for line := range strings.Lines(docker(t, h, append([]string{"inspect", "-f", format}, ids...)...)) {
			f := strings.Fields(line)
			c := deployed{h, f[0], f[1], f[2], map[string]string{}}
			for pair := range slices.Chunk(f[3:], 2) {
				c.addrs[pair[0]] = pair[1]
			}
			all = append(all, c)
		}
	}
	return all
}

// dig runs dig in the container's network namespace.
func (c deployed) dig(args ...string) (string, error) {
	out, stderr, err := c.host.Run(append([]string{"nsenter", "-n", "-t", c.pid, "dig", "+tries=1"}, args...)...)
	if err != nil {
		return "", fmt.Errorf("dig in %s: %w: %s%s", c.name, err, out, stderr)
	}
	return out, nil
}

// observe returns whom each container resolves and reaches, as sorted sentences that mention neither
// addresses nor IDs.
func observe(all []deployed) (facts []string, err error) {
	names := map[string]string{} // maps each queried name to its label in the facts
	owners := map[string]deployed{upstreamAnswer: {name: "upstream"}}
	for _, s := range composeSetups {
		for _, name := range slices.AppendSeq(slices.Clone(s.names), maps.Keys(s.services)) {
			names[name] = name
		}
	}
	connect := ""
	for _, c := range all {
		names[c.name], names[c.hostname] = c.name, "the hostname of "+c.name
		for addr, network := range c.addrs {
			owners[addr] = c
			connect += fmt.Sprintf("busybox nc -w 2 %s 80 </dev/null >/dev/null && echo %s on %s &\n", addr, c.name, network)
		}
	}

	var mu sync.Mutex // guards the results
	var wg sync.WaitGroup
	for _, client := range all {
		wg.Go(func() {
			answers, digErr := client.dig(slices.AppendSeq([]string{"@127.0.0.11", "+noall", "+answer"}, maps.Keys(names))...)
			answers6, digErr6 := client.dig(slices.AppendSeq([]string{"@127.0.0.11", "+noall", "+answer", "-t", "AAAA"}, maps.Keys(names))...)
			reached, _, connectErr := client.host.Run("nsenter", "-n", "-t", client.pid, "sh", "-c", connect+"wait")

			mu.Lock()
			defer mu.Unlock()
			err = errors.Join(err, digErr, digErr6, connectErr)
			for line := range strings.Lines(answers6) {
				// The upstream server answers every query with an A record.
				if strings.Contains(line, "AAAA") {
					answers += line
				}
			}

			for line := range strings.Lines(answers) {
				f := strings.Fields(line)
				name, addr := strings.TrimSuffix(f[0], "."), f[len(f)-1]
				facts = append(facts, fmt.Sprintf("%s resolves %s to %s", client.name, names[name], cmp.Or(owners[addr].name, addr)))
				// If a container has several addresses, the name must resolve to the right one.
				if to := owners[addr]; to.name != client.name && len(to.addrs) > 1 {
					facts[len(facts)-1] += " on " + to.addrs[addr]
				} else if strings.Contains(addr, ":") {
					facts[len(facts)-1] += " over IPv6"
				}
			}

			for line := range strings.Lines(reached) {
				facts = append(facts, client.name+" reaches "+strings.TrimSpace(line))
			}
		})
	}
	wg.Wait()

	slices.Sort(facts)
	return slices.Compact(facts), err
}

// Compose projects on weft networks across two hosts resolve and reach exactly what they do on Docker
// bridges on one host. docs/reference/dns.md lists the intended differences, which these setups avoid.
func TestSameAsDockerBridge(t *testing.T) {
	netlab.Require(t, "root", "current-docker", "dig")
	lab := newLab(t)
	hs := newHosts(t, lab, netlab.HostOptions{Docker: true}, "host1", "host2", "single")
	single := hs[2]
	up := startUpstream(t, single)
	for _, h := range hs {
		if err := h.WriteFile("/etc/resolv.conf", []byte("nameserver "+single.Addr().String()+"\n"), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	if err := single.ImportImage("busybox"); err != nil {
		t.Fatal(err)
	}
	allowIPv6Forwarding(t, hs...)
	withNetwork(t, hs[:2])

	var wg sync.WaitGroup
	for _, s := range composeSetups {
		first := slices.DeleteFunc(slices.Collect(maps.Keys(s.services)), func(name string) bool { return slices.Contains(s.second, name) })
		wg.Go(func() {
			s.up(t, single, "bridge", nil)
			s.up(t, hs[0], "weft", first)
			s.up(t, hs[1], "weft", s.second)
		})
	}
	wg.Wait()
	if t.Failed() {
		return
	}

	onBridge, onWeft := deployedOn(t, single), deployedOn(t, hs[:2]...)
	var want []string
	eventually(t, 20*time.Second, "weft behaves like a bridge", func() error {
		var err error
		if want, err = observe(onBridge); err != nil {
			return err
		}
		got, err := observe(onWeft)
		return errors.Join(err, onlyIn(want, got, "only on bridges"), onlyIn(got, want, "only on weft"))
	})
	t.Logf("%d facts agree", len(want))

	// Two empty observations would agree, too.
	for _, fact := range []string{
		"shop-proxy-1 resolves auth.api to shop-web-1 on shop_front",
		"shop-proxy-1 resolves auth.api to shop-web-1 on shop_front/IPv6",
		"dual-db-1 reaches dual-app-1 on dual_inner/IPv6",
		"links-client-1 resolves db to links-mine-1",
		"staging-app-1 resolves outside.example to upstream",
		"staging-app-1 reaches staging-db-1 on staging_default",
	} {
		if !slices.Contains(want, fact) {
			t.Errorf("not observed: %s", fact)
		}
	}

	named := func(name string) deployed {
		return onWeft[slices.IndexFunc(onWeft, func(c deployed) bool { return c.name == name })]
	}
	t.Run("internal", func(t *testing.T) { testInternalDNS(t, named("shop-db-1"), up) })
	t.Run("canonical name", func(t *testing.T) {
		// Each client shares one network with web, and learns nothing about the other.
		for client, shared := range map[string]string{"shop-proxy-1": "shop_front", "shop-db-1": "shop_back"} {
			for addr, network := range named("shop-web-1").addrs {
				want := ""
				if strings.TrimSuffix(network, "/IPv6") == shared {
					want = "shop-web-1.weft.local."
				}
				out, err := named(client).dig("@127.0.0.11", "+short", "-x", addr)
				if first, _, _ := strings.Cut(out, "\n"); err != nil || first != want {
					t.Errorf("%s: reverse lookup of %s on %s: %v; want %q first:\n%s", client, addr, network, err, want, out)
				}
			}
		}
	})
	t.Run("first lookup", func(t *testing.T) {
		for i := range 3 {
			name := fmt.Sprint("first", i)
			docker(t, hs[0], "run", "--rm", "--network", "weft", "--network-alias", name, "busybox", "nslookup", "-type=a", name+".weft.local")
		}
	})
}

// testInternalDNS checks that a container gets upstream resolution from weft's own address only while it
// is connected to a network that is not internal.
func testInternalDNS(t *testing.T, client deployed, up *upstream) {
	expect := func(name, status string) error {
		out, err := client.dig("@169.254.53.1", name)
		if err == nil && !strings.Contains(out, "status: "+status) {
			err = fmt.Errorf("want %s:\n%s", status, out)
		}
		return err
	}

	if err := errors.Join(expect("web.weft.local", "NOERROR"), expect("leak.example", "REFUSED")); err != nil || up.wasAsked("leak") {
		t.Errorf("upstream was queried: %v; %v", up.wasAsked("leak"), err)
	}

	docker(t, client.host, "network", "connect", "bridge", client.name)
	eventually(t, 5*time.Second, "a bridge enables upstream resolution", func() error { return expect("open.example", "NOERROR") })
	docker(t, client.host, "network", "disconnect", "bridge", client.name)
	eventually(t, 5*time.Second, "it is internal again", func() error { return expect("open.example", "REFUSED") })
}

// onlyIn returns an error that lists the facts that others lack, if there are any.
func onlyIn(facts, others []string, what string) error {
	extra := slices.DeleteFunc(slices.Clone(facts), func(f string) bool { return slices.Contains(others, f) })
	if len(extra) == 0 {
		return nil
	}
	return fmt.Errorf("%s:\n\t%s", what, strings.Join(extra, "\n\t"))
}
