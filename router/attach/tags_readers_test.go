package attach

import (
	"net/netip"
	"os"
	"testing"

	"weft/api/workload"
	"weft/docker"
	"weft/host/netns"
)

func TestWhoReadsTags(t *testing.T) {
	nsid, err := netns.ID(pidNetNS(os.Getpid()))
	if err != nil {
		t.Fatal(err)
	}
	addr := netip.MustParsePrefix("10.32.0.5/12")

	for _, c := range []struct {
		key, value string
		want       bool
		warnings   int
	}{
		{"org.opencontainers.image.title", "Traefik", true, 0},
		{"org.opencontainers.image.title", "whoami", false, 0},
		{"weft.catalog", "labels", true, 0},
		{"weft.catalog", "true", false, 1},
		{"traefik.enable", "true", false, 0},
	} {
		labels := map[string]string{c.key: c.value}
		// The plugins of Podman and CNI pass on only some labels.
		var plugin workload.Request
		plugin.AddLabels(labels)

		for _, role := range []string{"Docker", "plugin", "stored by 0.17.0", "sidecar", "sidecar elsewhere"} {
			h := newcomer(t)
			owner := &attachment{Key: dockerID("c1"), Name: "proxy", NSID: nsid, Addrs: []netip.Prefix{addr}, running: true}
			described := owner
			switch role {
			case "Docker":
				owner.Labels = readLabels(Spec{Labels: labels}, nil, "d")
			case "plugin":
				owner.Labels = readLabels(Spec{Labels: plugin.Labels}, nil, "d")
			case "stored by 0.17.0":
				owner.Workload.Labels, described = labels, nil
			default:
				ctr := docker.Container{ID: dockerID("c2"), Running: true, PID: os.Getpid(), NetworkMode: "container:x", Labels: labels}
				if described = describeSidecar(ctr, nil, "d"); described != nil {
					described.NSID = nsid
					if err := h.sidecars.set(described.Key, described); err != nil {
						t.Fatal(err)
					}
				}
				if role == "sidecar elsewhere" {
					owner.NSID = "other"
				}
			}
			h.store.with(func(tx *storeTx) { tx.attached[owner.Key] = owner })

			want := c.want && role != "sidecar elsewhere"
			if name, reads, _ := h.ReadsTags(addr.Addr()); name != "proxy" || reads != want {
				t.Errorf("%v on %s: got %q and %t, want %t", labels, role, name, reads, want)
			}
			if described != nil && len(described.Labels.Warnings) != c.warnings {
				t.Errorf("%v on %s: got the warnings %q", labels, role, described.Labels.Warnings)
			}
		}
	}
}
