package integration

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"weft/dev/testenv"
	"weft/internal/netlab"
)

// site is a host on the lab's Internet, 198.18.0.0/24 (RFC 2544), which leads nowhere else.
type site struct {
	*netlab.Host
	kind    string
	gateway *netlab.Host // has the public address; the host itself if there is no NAT
}

// newSite creates a host with the public address 198.18.0.n, behind a NAT of the given kind.
func newSite(t *testing.T, lab *netlab.Lab, n int, name, kind string) site {
	t.Helper()
	public := netlab.HostOptions{Addr: netip.MustParsePrefix(fmt.Sprintf("198.18.0.%d/24", n))}
	if kind == noNAT {
		h := newHosts(t, lab, public, name)[0]
		return site{h, kind, h}
	}
	gateway := newHosts(t, lab, public, name+"-nat")[0]
	return site{behindGateway(t, lab, gateway, n, name, kind), kind, gateway}
}

func (s site) public() string { return s.gateway.Addr().String() }

// accepts reports whether the host accepts TCP and UDP at its public address.
func (s site) accepts() bool { return s.kind != cone && s.kind != symmetric }

// remembers waits until s has stored where it hears another host.
func (s site) remembers(t *testing.T, other site) {
	t.Helper()
	key := []byte("heard/" + idOf(t, other.Host))
	eventually(t, 40*time.Second, s.Name()+" has stored the address of "+other.Name(), func() error {
		state, _ := s.ReadFile(stateFile)
		recovery, _ := s.ReadFile("/var/lib/weft/recovery.json")
		if !bytes.Contains(state, key) || !bytes.Contains(recovery, []byte(other.public()+":6783")) {
			return errText(string(recovery))
		}
		return nil
	})
}

// TestCloudVMs follows the hints that join hosts in different VPCs. They then find each other without the first host.
func TestCloudVMs(t *testing.T) {
	netlab.Require(t, "root", "nft")
	lab := newLab(t)
	first, vm := newSite(t, lab, 1, "first", oneToOne), newSite(t, lab, 2, "vm", oneToOne)
	home := newSite(t, lab, 3, "home", cone)
	const private = "all addresses to join are private"
	runHint(t, first.Host, "weft launch")

	launched, _ := outputOf(vm.Host, "weft launch "+do(t, first.Host, "token"))
	_, advice, _ := strings.Cut(launched, private)
	connect := hintFor(t, vm.Host, "weft doctor", private, "weft connect")
	if commandIn(advice, "weft connect") != connect {
		t.Errorf("doctor advises %q, but the launch printed:\n%s", connect, launched)
	}
	runHint(t, vm.Host, strings.Replace(connect, "PUBLIC-ADDRESS", first.public(), 1))

	invitation := do(t, first.Host, "token", "--uses", "1")
	hintFor(t, home.Host, "weft launch "+invitation, private, "repeat this launch with its PUBLIC-ADDRESS")
	runHint(t, home.Host, "weft launch "+invitation+" "+first.public())
	waitPeers(t, first.Host, vm.Host, home.Host)
	home.remembers(t, vm)
	healthy(t, vm.Host)

	// Only home can dial, and it has lost its state file.
	cutPower(t, []*netlab.Host{first.Host, vm.Host, home.Host})
	sh(t, home.Host, "rm "+stateFile)
	runHint(t, vm.Host, "weft launch --resume")
	runHint(t, home.Host, "weft launch --resume")
	waitPeers(t, vm.Host, home.Host)

	// The VM returns with another public address.
	cutPower(t, []*netlab.Host{vm.Host, home.Host})
	if err := vm.gateway.Move(netip.MustParseAddr("198.18.0.77")); err != nil {
		t.Fatal(err)
	}
	runHint(t, vm.Host, "weft launch --resume")
	runHint(t, home.Host, "weft launch --resume")
	customize(t, home.Host)
	connect = hintFor(t, home.Host, "weft doctor", "!!", "weft connect")
	runHint(t, home.Host, strings.Replace(connect, "ADDRESS", vm.public(), 1))
	waitPeers(t, vm.Host, home.Host)
}

// Hosts that list their public addresses create one mesh, and know their own entries after a restart.
func TestBootstrapBehindOneToOneNAT(t *testing.T) {
	netlab.Require(t, "root", "nft")
	lab := newLab(t)
	a, b := newSite(t, lab, 1, "host1", oneToOne), newSite(t, lab, 2, "host2", oneToOneHairpin)

	launch := "echo a-password-of-sufficient-length | weft launch --password-file - " + a.public() + " " + b.public()
	runHint(t, a.Host, launch)
	runHint(t, b.Host, launch)
	for _, s := range []site{a, b} {
		says(t, s.Host, 30*time.Second, []string{"report", "-f", "{{.Router.Founded}}"}, "(host1)")
		healthy(t, s.Host)
	}

	killRouter(t, a.Host)
	runHint(t, a.Host, "weft launch --resume")
	healthy(t, a.Host)
}

// TestRebootsBehindNATs builds a mesh from random kinds of NAT, removes the host that all have joined through, and
// reboots random sets of hosts. One host is always behind 1:1 NAT, so all must reconnect without a command.
//
//weft:stage failures
func TestRebootsBehindNATs(t *testing.T) {
	netlab.Require(t, "root", "nft")
	for _, seed := range testenv.Seeds(t, 1) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) { rebootBehindNATs(t, seed) })
	}
}

func rebootBehindNATs(t *testing.T, seed uint64) {
	rng := rand.New(rand.NewPCG(seed, 1))
	lab := newLab(t)
	first := newSite(t, lab, 1, "first", noNAT)
	runHint(t, first.Host, "weft launch")
	token := do(t, first.Host, "token")

	kinds := []string{oneToOne, oneToOneHairpin, cone, symmetric}
	// Only some runs have a host without NAT, since it can introduce all others.
	if seed%2 == 0 {
		kinds = append(kinds, noNAT)
	}
	rng.Shuffle(len(kinds), func(i, j int) { kinds[i], kinds[j] = kinds[j], kinds[i] })

	var sites []site
	var hs []*netlab.Host
	for i := range 4 {
		kind := kinds[i]
		if i == 0 {
			kind = []string{oneToOne, oneToOneHairpin}[rng.IntN(2)]
		}
		s := newSite(t, lab, i+2, fmt.Sprint("host", i+2), kind)
		t.Logf("%s: %s", s.Name(), kind)
		runHint(t, s.Host, "weft launch "+token)
		sites, hs = append(sites, s), append(hs, s.Host)
	}

	for _, s := range sites {
		for _, other := range sites {
			if s != other && other.accepts() {
				s.remembers(t, other)
			}
		}
	}

	if rng.IntN(2) == 0 {
		t.Log("the first host is reset")
		do(t, first.Host, "reset")
	}
	cutPower(t, []*netlab.Host{first.Host})

	const rounds = 3
	for round := range rounds {
		down := slices.Clone(hs)
		rng.Shuffle(len(down), func(i, j int) { down[i], down[j] = down[j], down[i] })
		// The last round reboots all hosts.
		if round < rounds-1 {
			down = down[:1+rng.IntN(len(down)-1)]
		}
		cutPower(t, down)
		for _, h := range down {
			t.Logf("round %d: %s boots", round, h.Name())
			runHint(t, h, "weft launch --resume")
		}
		waitPeers(t, hs...)
	}
}

// A server stops sending to the LAN address of a peer that is switched off, and still tries its public address.
func TestDeadPeerGetsNoPrivatePackets(t *testing.T) {
	netlab.Require(t, "root", "nft")
	lab := newLab(t)
	peer := newSite(t, lab, 1, "peer", oneToOne)
	server := newSite(t, lab, 2, "server", noNAT)
	uplink := newSite(t, lab, 254, "uplink", noNAT) // drops what it gets
	sh(t, server.Host, "ip route add default via "+uplink.public())
	runHint(t, peer.Host, "weft launch")
	runHint(t, server.Host, "weft launch "+do(t, peer.Host, "token")+" "+peer.public())
	server.remembers(t, peer)

	sh(t, server.Host, "nft 'add table ip count; add chain ip count out { type filter hook output priority 0; };"+
		"add counter ip count private; add rule ip count out ip daddr "+peer.Addr().String()+" counter name private;"+
		"add counter ip count public; add rule ip count out ip daddr "+peer.public()+" udp dport 6783 counter name public'")
	packets := func(counter string) int {
		found := regexp.MustCompile(`packets (\d+)`).FindStringSubmatch(sh(t, server.Host, "nft list counter ip count "+counter))
		n, _ := strconv.Atoi(found[1])
		return n
	}
	afterPublicPackets := func(n int) {
		n += packets("public")
		eventually(t, time.Minute, "the server tries the public address", func() error {
			if got := packets("public"); got < n {
				return fmt.Errorf("%d of %d packets", got, n)
			}
			return nil
		})
	}

	cutPower(t, []*netlab.Host{peer.Host})
	says(t, server.Host, time.Minute, []string{"status", "connections"}, "no sign of life")
	eventually(t, time.Minute, "the private address is withheld", func() error {
		if out := do(t, server.Host, "status", "connections"); strings.Contains(out, peer.Addr().String()) {
			return errText(out)
		}
		return nil
	})

	// This wait outlasts a dial that was in progress.
	afterPublicPackets(2)
	before := packets("private")
	afterPublicPackets(3)
	if now := packets("private"); before == 0 || now != before {
		t.Errorf("%d packets went to the private address at first, and %d after it was withheld", before, now-before)
	}

	runHint(t, peer.Host, "weft launch --resume")
	waitPeers(t, peer.Host, server.Host)
}
