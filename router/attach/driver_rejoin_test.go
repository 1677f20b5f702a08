package attach

import (
	"crypto/rand"
	"errors"
	"testing"

	"weft/docker/plugin"
	"weft/ipam"
)

// The rejoiner also runs under --no-plugin. These are the two steps in which it consults the mesh's networks.
func TestRejoinChecksNetworksOnlyWithThePlugin(t *testing.T) {
	for _, noPlugin := range []bool{false, true} {
		h, _ := withBlog(t)
		h.opts.NoPlugin = noPlugin
		h.nets.rival = errors.New("a rival")
		h.store.with(func(tx *storeTx) {
			record := tx.networks["n1"]
			record.OfProject = true
			tx.networks["n1"] = record
		})
		want := h.nets.rival
		if noPlugin {
			want = nil
		}

		addr := pfx("10.32.4.9/22")
		if err := h.DockerDriver().checkMayRegain("n1", addr); !errors.Is(err, want) {
			t.Errorf("NoPlugin=%t: checkMayRegain returns %v, want %v", noPlugin, err, want)
		}

		id := endpointPrefix + rand.Text()
		if _, err := h.reserve(t.Context(), id, ipam.AddrArg{Kind: ipam.ArgIP, Prefix: addr}); err != nil {
			t.Fatal(err)
		}
		err := h.DockerDriver().AddEndpoint(t.Context(), plugin.Endpoint{Network: "n1", ID: "e1", Addr: addr})
		if !errors.Is(err, want) {
			t.Errorf("NoPlugin=%t: AddEndpoint returns %v, want %v", noPlugin, err, want)
		}
	}
}
