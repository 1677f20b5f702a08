package addrspace

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"weft/dev/oplogtest"
	"weft/ipam"
	"weft/mesh"
	"weft/mesh/oplog"
	"weft/mesh/secret"
	"weft/peer"
	"weft/router/payload"
)

// replies has a host answer every RPC alike, and counts those.
func (sp *testSpace) replies(body []byte, err error) *atomic.Int64 {
	calls := new(atomic.Int64)
	sp.fakeReply.Store(new(func(string) ([]byte, error) {
		calls.Add(1)
		return body, err
	}))
	return calls
}

// An offer of addresses is accepted only if each grant and each proof holds, and if it fits into the oplog.
func TestOffersAreChecked(t *testing.T) {
	s := secret.New()
	donor, self := oplogtest.New(t, s), oplogtest.New(t, s)
	from, to := ipam.HostID(donor.ID.ID()), ipam.HostID(self.ID.ID())
	grant := func(prefix string, to ipam.HostID, version uint32) oplog.Entry {
		return donor.Grant(t, ipam.Grant{Prefix: pfx(prefix), From: from, To: to, Version: version})
	}
	kept := func(e oplog.Entry) []byte { return payload.EncodeKept(donor.ID.Public(), e) }
	seed, unrelated := donor.Grant(t, ipam.Seed(wholeRange, from)), grant("10.34.0.0/16", ipam.HostID{9}, 2)
	good := grant("10.33.0.0/16", to, 2)
	st := &mesh.State{
		Self:    self.ID.ID(),
		Genesis: mesh.Genesis{Creator: donor.ID.ID(), Range: wholeRange},
		Hosts:   []mesh.Host{{ID: donor.ID.ID(), Record: mesh.Record{Identity: donor.ID.Public()}}},
		Logs:    map[peer.ID][]oplog.Entry{donor.ID.ID(): {seed, unrelated}},
	}
	v := viewOf(st, s)
	accept := func(grant oplog.Entry, proofs ...[]byte) ([]oplog.Draft, error) {
		return v.acceptanceDrafts(donor.ID.Public(), payload.Gift{Grants: []oplog.Entry{grant}, Proofs: proofs}, peer.ID{})
	}

	damaged := kept(seed)
	damaged[len(damaged)-1] ^= 1
	wantEqual(t, "an empty proof", errorOf(accept(good, nil)), payload.ErrMalformed)
	wantEqual(t, "a proof that is no copy", errorOf(accept(good, seed.Payload)), payload.ErrMalformed)
	wantEqual(t, "a proof that has not arrived", errorOf(accept(good, kept(good))), errMissingEntry)
	wantError(t, "a version from the future", errorOf(accept(grant("10.33.0.0/16", to, 1<<31))), "no longer owns")
	for what, err := range map[string]error{
		"a damaged proof":         errorOf(accept(good, damaged)),
		"a grant to another host": errorOf(accept(unrelated)),
	} {
		if err == nil || errors.Is(err, errMissingEntry) {
			t.Errorf("%s: %v, want a refusal", what, err)
		}
	}

	drafts := must(accept(good, kept(unrelated), kept(seed), kept(seed)))
	if len(drafts) != 2 || !slices.Equal(drafts[1].Payload, kept(seed)) {
		t.Fatalf("got %d entries, want the acceptance and one copy of the seed", len(drafts))
	}
	st.Logs[st.Self] = slices.Repeat([]oplog.Entry{{Kind: oplog.KindIPAM}}, maxLogToAccept-2)
	wantEqual(t, "just enough room", errorOf(accept(good, kept(seed))), nil)
	st.Logs[st.Self] = append(st.Logs[st.Self], oplog.Entry{Kind: oplog.KindIPAM, Payload: []byte("x")})
	wantEqual(t, "one entry short", errorOf(accept(good, kept(seed))), errRingLogFull)
	for _, d := range drafts {
		st.Logs[st.Self] = append(st.Logs[st.Self], oplog.Entry{Kind: d.Kind, Payload: d.Payload})
	}
	wantEqual(t, "entries for a repeated offer", len(must(accept(good, kept(seed)))), 0)

	st.Logs[st.Self], st.Hosts = nil, nil
	wantEqual(t, "proofs whose signer is unknown", len(v.ownershipProofs([]netip.Prefix{partOfIt}, st.Self, peer.ID{})), 0)
}

// Whatever a donor replies, a request gains space only from a valid grant that this host may accept.
func TestBadRepliesGainNoSpace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		first, second := newPair(t)
		request := func(subnet netip.Prefix) error {
			got, err := second.requestSpace(t.Context(), first.opts.ID, methodAsk, subnet)
			wantEqual(t, "a gain, with "+plain(err), got, false)
			return err
		}
		first.replies(nil, errors.New("too busy"))
		wantError(t, "a refusal", request(wholeRange), "too busy")
		wantEqual(t, "a refusal is a response", second.Responds(first.opts.ID), true)
		first.replies([]byte{0}, nil)
		wantError(t, "a truncated reply", request(wholeRange), "malformed")
		first.replies(nil, nil)
		wantEqual(t, "an empty reply", request(wholeRange), nil)

		first.replies(grantOneAddress(t, first, second, "10.32.0.9").Encode(), nil)
		wantError(t, "another subnet", request(partOfIt), "which was not requested")
		r := must(second.BeginReset(t.Context(), true))
		wantEqual[error](t, "during a reset", request(wholeRange), errResetting)
		r.Cancel()
		wantEqual(t, "entries written", countRingEntries(second.mesh.State()), 0)
	})
}

// A grant that is found in its donor's oplog, but cannot be accepted on a full disk, is reported.
func TestFailedAcceptanceIsReported(t *testing.T) {
	sp, full := onFailingDisk(t)
	self := ipam.HostID(sp.opts.ID)
	donor := oplogtest.New(t, sp.meshOptions.Secret)
	sp.grants(t, donor.ID.ID(), "10.33.0.0/16")
	back := donor.Grant(t, ipam.Grant{Prefix: partOfIt, From: ipam.HostID(donor.ID.ID()), To: self, Version: 3})
	sp.appendFact(t, payload.EncodeKept(donor.ID.Public(), back), nil)

	*full = true
	err := errors.Join(sp.AppendPendingFacts()...)
	wantError(t, "on a full disk", err, "accept granted address space: ")
	wantEqual(t, "its cause", errors.Is(err, syscall.ENOSPC), true)
}

// An allocation gives up early only if the owners' replies prove that no address can come in time.
func TestOnlyProofOfAFullSubnetEndsTheWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		first, second := newPair(t)
		subnet, held := pfx("10.33.0.0/29"), netip.MustParseAddr("10.33.0.2")
		const waits = "10.33.0.0/29 is full: every address is in use, or is held"
		for name, c := range map[string]struct {
			reply []byte
			err   error
			want  []string
		}{
			"a refusal":          {nil, errNotFull, []string{waits}},
			"a truncated reply":  {[]byte{1}, nil, []string{waits}},
			"too few addresses":  {payload.Occupancy{Owned: 7}.Encode(), nil, []string{waits}},
			"too many addresses": {payload.Occupancy{Owned: 9}.Encode(), nil, []string{waits}},
			"a short hold":       {payload.Occupancy{Owned: 8, Held: held, For: time.Second}.Encode(), nil, []string{waits}},
			"a long hold":        {payload.Occupancy{Owned: 8, Held: held, For: 9200 * time.Millisecond}.Encode(), nil, []string{"10.33.0.2 is held for another 10s", "try again in 10s"}},
			"no hold":            {payload.Occupancy{Owned: 8}.Encode(), nil, []string{"every address is in use; try: remove a container"}},
		} {
			first.replies(c.reply, c.err)
			ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
			wantParts(t, name, plain(second.retryOrGiveUp(ctx, subnet)), c.want...)
			cancel()
		}

		calls := first.replies(payload.Occupancy{Owned: 8}.Encode(), nil)
		wantEqual[error](t, "without a deadline", second.retryOrGiveUp(t.Context(), subnet), fullError{subnet})
		second.Block(errors.New("no Docker"))
		_, full := second.meshOccupancy(t.Context(), subnet)
		wantEqual(t, "full, although this host's part is unknown", full, false)
		wantEqual(t, "needless calls", calls.Load(), 0)
	})
}

// A host stops spreading ownership before it stops granting, so that the last room goes to waiting containers.
func TestFullOplogRefusesGrants(t *testing.T) {
	scripted(t, func(t *testing.T, sp *scriptedHost) {
		v := sp.sees(threeOwners(), mesh.Alive, mesh.Alive)
		v.setFeatures(mesh.FeatureReserves, 1, 2)
		// This host owns nothing in the subnet, so a request that passes the checks writes nothing.
		foreign, keeper := pfx("10.34.0.0/24"), peer.ID{2}
		v.setLogLength(1, maxLogToSpread)
		wantEqual(t, "a reserve at its limit", errorOf(sp.grantReserves(keeper, foreign)), nil)
		v.setLogLength(1, maxLogToSpread+1)
		wantEqual(t, "a reserve past it", errorOf(sp.grantReserves(keeper, foreign)), errRingLogFull)
		got, asked, err := sp.requestFromSuppliers(t.Context(), ipam.Preallocation{Subnet: foreign, Purpose: ipam.ForReserve})
		wantPlain(t, "its own reserve", []any{got, asked, err}, plain([]any{false, true, errRingLogFull}))
		v.setLogLength(1, maxLogToGrant)
		wantEqual(t, "a grant at its limit", errorOf(sp.grantSpace(keeper, foreign)), nil)
		v.setLogLength(1, maxLogToGrant+1)
		wantEqual(t, "a grant past it", errorOf(sp.grantSpace(keeper, foreign)), errRingLogFull)

		v = sp.sees(append(seededFacts(scatteredBlocks(32, 300)...), takeoverVote(1, 2, 1)), mesh.Failed, mesh.Alive)
		v.State.Logs[peer.ID{1}] = make([]oplog.Entry, maxLogToRemove-301)
		wantEqual(t, "in the room of a takeover", errorOf(sp.grantSpace(peer.ID{3}, foreign)), errRingLogFull)
	})
}

// The pause between fruitless requests for a stock doubles up to a minute, and ends when the stock is no longer low.
func TestRefillsBackOff(t *testing.T) {
	scripted(t, func(t *testing.T, sp *scriptedHost) {
		v := sp.sees(seededFacts(pfx("10.33.0.8/29")), mesh.Alive)
		for i := range 7 {
			if _, _, err := sp.tryAllocate(plain(i), pfx("10.33.0.0/28")); err != nil {
				t.Fatal(err)
			}
		}
		var askedAt []int
		began := time.Now()
		sp.requests.orderDonors = func(req spaceRequest) ([]peer.ID, error) {
			askedAt = append(askedAt, int(time.Since(began).Seconds()))
			wantEqual(t, "the request", req, spaceRequest{subnet: pfx("10.33.0.0/28")})
			return nil, nil
		}

		var state refillState
		for range 200 {
			sp.refillStocks(t.Context(), v, &state)
			time.Sleep(time.Second)
		}
		wantPlain(t, "the seconds of the requests", askedAt, "[0 1 3 7 15 31 63 123 183]")

		sp.refillStocks(t.Context(), sp.sees(seededFacts(), mesh.Alive), &state)
		wantEqual(t, "backoffs left", len(state.backoffs), 0)
	})
}

// An observer has no background requests, so `weft prime` makes its own.
func TestPrimeAsksForAnObserver(t *testing.T) {
	scripted(t, func(t *testing.T, sp *scriptedHost) {
		sp.opts.Init.Observer = true
		sp.sees(seededFacts(wholeRange), mesh.Alive)
		var asked []spaceRequest
		sp.requests.orderDonors = func(req spaceRequest) ([]peer.ID, error) {
			asked = append(asked, req)
			return nil, nil
		}

		done := call(func() error { return sp.Prime(t.Context()) })
		if ended, _ := done(); ended || !slices.Equal(asked, []spaceRequest{{wholeRange, true}}) {
			t.Errorf("without space: ended: %t, after the requests %v", ended, asked)
		}
		wantEqual(t, "the status meanwhile", sp.Report().Status, "priming")
		sp.sees(threeOwners(), mesh.Alive, mesh.Alive)
		if ended, err := done(); !ended || err != nil || len(asked) != 1 || sp.demand.primeCalls != 0 {
			t.Errorf("with space: ended: %t, %v, after the requests %v", ended, err, asked)
		}
	})
}

// A round of requests ends with the reason why it could not be made.
func TestRoundReportsWhyItFailed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, req := newDonors(2, time.Second), spaceRequest{subnet: wholeRange}
		call(func() error { return errorOf(d.obtainSpace(t.Context(), req, 0)) })()
		canceled, cancel := context.WithCancel(t.Context())
		cancel()
		wantEqual(t, "a canceled sharer", errorOf(d.obtainSpace(canceled, req, 0)), context.Canceled)
		wantEqual(t, "a canceled pause", errorOf(d.pause(canceled)), context.Canceled)
		time.Sleep(3 * time.Second)
		synctest.Wait()
		wantHosts(t, "asked, since neither has stopped the round", d.asked, 1, 2)

		resume := must(d.pause(t.Context()))
		wantError(t, "during a pause", errorOf(d.obtainSpace(t.Context(), req, 0)), "is being reset")
		resume()
		d.orderDonors = func(spaceRequest) ([]peer.ID, error) { return nil, ipam.ErrNotReady }
		wantEqual(t, "without a ring", errorOf(d.obtainSpace(t.Context(), req, 0)), ipam.ErrNotReady)
		wantEqual(t, "rounds left", len(d.rounds), 0)
	})
}
