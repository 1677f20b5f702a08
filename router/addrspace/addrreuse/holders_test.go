package addrreuse

import (
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"weft/host"
	"weft/ipam"
	"weft/mesh"
	"weft/mesh/oplog"
	"weft/mesh/wire"
	"weft/peer"
	"weft/router/payload"
	"weft/router/replicated"
)

// world is three hosts, as the first one sees them. Host N owns 10.32.N.0/24.
type world struct {
	t      *testing.T
	r      *Registry
	in     Inputs
	grants []ipam.Grant
	local  []payload.Holder
	epoch  uint64
	ended  []string
}

var ids = []peer.ID{{1}, {2}, {3}}

func addr(s string) netip.Addr { return netip.MustParseAddr("10.32." + s) }

func holder(a, key, pod string) payload.Holder {
	return payload.Holder{Addr: addr(a), ID: payload.HolderID(key), Pod: pod}
}

func newWorld(t *testing.T) *world {
	w := &world{t: t, in: Inputs{State: &mesh.State{Self: ids[0], Logs: map[peer.ID][]oplog.Entry{}}}}
	w.grants = []ipam.Grant{ipam.Seed(netip.MustParsePrefix("10.32.0.0/16"), ipam.HostID(ids[0]))}
	for i, id := range ids {
		features := []wire.TLV{{Type: 16, Value: []byte{byte(mesh.FeatureHolders)}}}
		w.in.State.Hosts = append(w.in.State.Hosts, mesh.Host{ID: id, Record: mesh.Record{Ext: features}})
		if i > 0 {
			w.grant(fmt.Sprint(i, ".0"), 0, i, 2)
		}
	}

	w.r = New(new(replicated.Registry), Options{
		Self:   ids[0],
		Kernel: w,
		Log:    slog.New(slog.DiscardHandler),
		Local:  func() []payload.Holder { return w.local },
	})
	return w
}

func (w *world) grant(block string, from, to int, version uint32) {
	w.grants = append(w.grants, ipam.Grant{
		Prefix:  netip.PrefixFrom(addr(block), 24),
		From:    ipam.HostID(ids[from]),
		To:      ipam.HostID(ids[to]),
		Version: version,
	})
	w.in.Ring, _ = ipam.NewRing(netip.MustParsePrefix("10.32.0.0/16"), nil, w.grants)
}

func (w *world) write(author int, op payload.Op, h payload.Holder) {
	b, err := payload.EncodeHolder(op, h)
	if err != nil {
		w.t.Fatal(err)
	}
	log := w.in.State.Logs[ids[author]]
	w.in.State.Logs[ids[author]] = append(log, oplog.Entry{Epoch: w.epoch, Seq: uint64(len(log) + 1), Kind: kind.ID, Payload: b})
}

func (w *world) newEpoch(author int) {
	w.epoch++
	w.in.State.Logs[ids[author]] = []oplog.Entry{{Epoch: w.epoch, Seq: 1}}
}

func (w *world) TracksRemote(netip.Addr) bool { return true }

// EndReleasedFlows notes the addresses, with a star if their next holder may have connections.
func (w *world) EndReleasedFlows(r host.Released) error {
	for _, s := range []string{"0.1", "0.2", "1.1", "1.2", "2.1"} {
		skipped := r.Only.IsValid() && r.Only != addr(s)
		if r.Has(addr(s)) && !skipped {
			w.ended = append(w.ended, s+map[bool]string{true: "*"}[r.Reused(addr(s))])
		}
	}
	return nil
}

// update passes a new state, as the mesh does after every change.
func (w *world) update() {
	w.in.State = new(*w.in.State)
	w.r.Update(w.in)
}

// endedFlows lists the addresses whose flows end before and after the firewall changes.
type endedFlows struct{ beforeFirewall, afterFirewall string }

// pass reconciles, and checks whose flows end.
func (w *world) pass(when string, flows endedFlows) {
	w.t.Helper()
	w.ended = nil
	w.update()
	w.r.BeforeFirewall()
	w.ended = append(w.ended, "|")
	w.r.AfterFirewall(true)
	w.r.endFlows()

	got := strings.Join(w.ended, " ")
	want := strings.TrimSpace(flows.beforeFirewall + " | " + flows.afterFirewall)
	if got != want {
		w.t.Errorf("%s: ended the flows of %q, want %q", when, got, want)
	}
}

func TestLocalFlowsEndBeforeReuse(t *testing.T) {
	w := newWorld(t)
	w.local = []payload.Holder{holder("0.1", "a", "")}
	w.pass("at startup", endedFlows{afterFirewall: "0.2"})

	w.local = append(w.local, holder("0.2", "b", ""))
	w.pass("a new container", endedFlows{})

	w.local[1] = holder("0.2", "c", "")
	w.pass("immediate reuse", endedFlows{beforeFirewall: "0.2"})

	w.local = w.local[:1]
	w.pass("a release", endedFlows{afterFirewall: "0.2"})

	w.grant("1.0", 1, 0, 3)
	w.local = append(w.local, holder("1.1", "d", ""))
	w.pass("a container in a new part of the range", endedFlows{beforeFirewall: "0.2 1.1 1.2"})
}

func TestOnlyEvidenceEndsRemoteFlows(t *testing.T) {
	w := newWorld(t)
	a := holder("1.1", "a", "")
	b := holder("1.2", "b", "")
	w.write(1, payload.Set, holder("1.1", "old", ""))
	w.write(1, payload.Delete, holder("1.1", "old", ""))
	w.write(1, payload.Set, a)
	w.write(1, payload.Set, b)
	w.pass("history at startup", endedFlows{afterFirewall: "0.1 0.2"})

	w.in.State.Hosts[1].Liveness = mesh.Failed
	w.pass("the host is suspected dead", endedFlows{})

	w.newEpoch(1)
	w.pass("its router restarts", endedFlows{})
	w.write(1, payload.Set, a)
	w.write(1, payload.Set, b)
	w.pass("it publishes again", endedFlows{})

	w.write(2, payload.Set, holder("1.1", "x", ""))
	w.pass("another host claims the address", endedFlows{})
	w.write(2, payload.Delete, holder("1.1", "x", ""))
	w.pass("and releases it", endedFlows{})

	w.write(1, payload.Delete, b)
	w.pass("a release", endedFlows{afterFirewall: "1.2"})

	w.newEpoch(1)
	w.write(1, payload.Set, holder("1.1", "c", ""))
	w.pass("a missed release", endedFlows{afterFirewall: "1.1*"})

	w.grant("1.0", 1, 2, 3)
	w.pass("another owner", endedFlows{afterFirewall: "1.1"})
}

func TestPodsAreSelectedByTheirOwnAttachment(t *testing.T) {
	w := newWorld(t)
	w.write(1, payload.Set, holder("1.9", "node", ""))
	policy := &host.Policy{Groups: map[string]host.PolicyGroup{
		"g": {Addrs: []netip.Addr{addr("1.2"), addr("1.3"), addr("2.1")}, Pods: []string{"new", "old", "web"}},
	}}
	expect := func(when string, want ...string) *host.Policy {
		t.Helper()
		w.update()
		out := w.r.Resolve(policy)
		same := func(a netip.Addr, s string) bool { return a == addr(s) }
		if got := out.Groups["g"].Addrs; !slices.EqualFunc(got, want, same) {
			t.Errorf("%s: the group has %v, want %v", when, got, want)
		}
		return out
	}

	w.write(1, payload.Set, holder("1.2", "web", "web"))
	w.write(1, payload.Set, holder("1.3", "old", payload.UnknownPod))
	first := expect("the third host is on an earlier release", "1.2", "1.3", "2.1")

	w.write(1, payload.Set, holder("1.8", "other", "other"))
	if expect("an unrelated pod", "1.2", "1.3", "2.1") != first {
		t.Error("an unrelated pod has changed the policy's identity")
	}

	w.write(1, payload.Set, holder("1.1", "new", "new"))
	expect("a pod without a status", "1.1", "1.2", "1.3", "2.1")

	w.write(2, payload.Set, holder("2.2", "copy", "web"))
	expect("another host copies a UID", "1.1", "1.2", "1.3")

	w.write(2, payload.Delete, holder("2.2", "copy", "web"))
	w.write(1, payload.Delete, holder("1.2", "web", "web"))
	expect("a deleted pod", "1.1", "1.3", "2.1")

	w.write(1, payload.Set, holder("1.2", "next", ""))
	expect("its successor", "1.1", "1.3", "2.1")

	w.in.State.Hosts[1].Record.Ext = nil
	expect("a downgraded host", "1.2", "1.3", "2.1")
}
