package attach

import (
	"cmp"
	"fmt"
	"strings"
	"testing"

	"weft/host/netns"
)

// The cases are those in the comment of findAttached. The fake Docker calls a container by the first two characters of
// its ID.
func TestFindAttachedCases(t *testing.T) {
	h := newRealHost(t)
	pid := h.process()
	nsid, err := netns.ID(pidNetNS(pid))
	if err != nil {
		t.Fatal(err)
	}

	const pod, podman, namesake = "cni:0123456789:eth0", "podman:b:eth0", "podman:c:eth0"
	renamed, rival := dockerID("c1"), dockerID("c3")
	h.stored(
		withAddr(1, attachment{Key: pod, Name: "db.shop", NSID: nsid, running: true}),
		withAddr(2, attachment{Key: renamed, Name: "former"}),
		withAddr(3, attachment{Key: rival, Name: "c3"}),
		withAddr(4, attachment{Key: podman, Name: "c3"}),
		withAddr(5, attachment{Key: namesake, Name: "012345"}),
	)
	for _, id := range []string{renamed, rival, dockerID("c4")} {
		h.engine.set("", id, 0)
	}
	h.engine.set("", dockerID("c2"), pid)

	for _, tc := range []struct {
		name       string
		dockerDown bool
		want       string // a key, "none", or a part of the error
	}{
		{name: podman, want: podman},
		{name: fmt.Sprint("pid:", pid), want: pod},
		{name: "c1", want: renamed},
		{name: "c2", want: pod},
		{name: "c4", want: "none"},
		{name: "db.shop", want: pod},
		{name: "former", want: "none"},
		{name: "former", dockerDown: true, want: renamed},
		{name: "c3", want: "matches several containers"},
		{name: "012345", want: namesake},
		{name: "0123456", want: pod},
	} {
		h.engine.away = tc.dockerDown
		a, err := h.findAttached(t.Context(), tc.name)
		got := cmp.Or(a, &attachment{Key: "none"}).Key
		if err != nil {
			got = err.Error()
		}
		if !strings.Contains(got, tc.want) {
			t.Errorf("%s, with Docker down %v: found %s, want %s", tc.name, tc.dockerDown, got, tc.want)
		}
	}
}
