package attach

import (
	"errors"
	"net/netip"
	"strings"
	"testing"

	"weft/api"
	"weft/docker"
	"weft/docker/plugin"
)

// homeElsewhere refuses every container.
type homeElsewhere struct{ noCopies }

var errHomeElsewhere = api.BadRequest("weft promote db", "its home is on host2")

func (homeElsewhere) CheckStart(docker.ServiceContainer) error {
	return errHomeElsewhere
}

// Docker 29 drops the network of a container whose Join fails, so news that arrives after RequestAddress must not
// refuse it there. Earlier releases name the container only by then.
func TestOnlyJoinsOfOldDockerAreRefusedForAHome(t *testing.T) {
	for name, wantRefusal := range map[string]bool{"": true, "db": false} {
		h := newBypassHost(t)
		d := h.DockerDriver()
		defer d.close()
		addr, err := d.RequestAddress(t.Context(), wholeRange, netip.Prefix{}, netip.Addr{}, name)
		if err == nil {
			err = d.AddEndpoint(t.Context(), plugin.Endpoint{Network: "weft", ID: "e", Addr: addr})
		}
		if err != nil {
			t.Fatal(err)
		}

		d.opts.Copies = homeElsewhere{}
		_, err = d.JoinSandbox(t.Context(), "weft", "e", plugin.Sandbox{Path: "/netns", Root: t.TempDir()})
		if errors.Is(err, errHomeElsewhere) != wantRefusal {
			t.Errorf("after a request for %q, Join = %v, want a refusal: %v", name, err, wantRefusal)
		}

		_, err = d.RequestAddress(t.Context(), wholeRange, netip.Prefix{}, netip.Addr{}, "next")
		if !errors.Is(err, errHomeElsewhere) {
			t.Errorf("the next request = %v, want a refusal", err)
		}
	}
}

func TestRefusedCopyIsNotToldToStart(t *testing.T) {
	h := joined(t)
	h.store.with(func(tx *storeTx) { tx.dockerUp = true })
	db := docker.Container{Name: "db", StartError: "remote: label each weft.copy=replica"}
	h.stranded.byID = map[string]strandedContainer{"db": {db, errHomeElsewhere}}

	got := h.stranded.notices()[0]
	if got.Hint != "weft promote db" || !strings.HasSuffix(got.Message, ": its home is on host2") {
		t.Errorf("got %q, want the current refusal and its hint", got)
	}
}
