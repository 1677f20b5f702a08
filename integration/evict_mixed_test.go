package integration

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"weft/internal/netlab"
)

// Hosts of the latest release and of this one apply each other's evictions and secret rotations.
//
//weft:stage variants
func TestEvictWithLatestRelease(t *testing.T) {
	variant(t, true)
	hs := newHosts(t, newLab(t), netlab.HostOptions{}, "new", "old", "lost1", "lost2")
	members := hs[:2]
	install(t, released(t, latestRelease), hs[1])
	launchMesh(t, hs)
	waitPeers(t, hs...)

	do(t, hs[0], "evict", "--force", "lost1")
	awaitEvictions(t, members, 1, 1)
	do(t, hs[1], "evict", "--force", "lost2")
	awaitEvictions(t, members, 2, 2)

	upgrade(t, hs[1])
	awaitEvictions(t, members, 2, 2)
	do(t, hs[1], "token", "--rotate")
	awaitEvictions(t, members, 3, 2)

	rollBack(t, hs[1])
	awaitEvictions(t, members, 3, 2)
}

// Release 0.2.0 stored its evictions without a signature. They outlast the upgrade and a later rotation.
//
//weft:stage variants
func TestUnsignedEvictionSurvivesUpgrade(t *testing.T) {
	variant(t, true)
	hs := newHosts(t, newLab(t), netlab.HostOptions{}, "host1", "host2", "lost")
	members := hs[:2]
	install(t, released(t, release020), hs...)
	launchMesh(t, hs)
	waitPeers(t, hs...)
	do(t, hs[0], "evict", "--force", "lost")
	awaitEvictions(t, members, 1, 1)

	upgradeTogether(t, members...)
	waitPeers(t, members...)
	awaitEvictions(t, members, 1, 1)
	do(t, hs[1], "token", "--rotate")
	awaitEvictions(t, members, 2, 1)
}

// awaitEvictions waits until each host reports so many rotations of the secret, and so many evicted hosts.
func awaitEvictions(t *testing.T, hs []*netlab.Host, rotations, evicted int) {
	t.Helper()
	for _, h := range hs {
		eventually(t, 20*time.Second, h.Name()+" applies the change", func() error {
			out := do(t, h, "report")
			hasSecret := strings.Contains(out, fmt.Sprintf(`"SecretsReplaced": %d`, rotations))
			if !hasSecret || strings.Count(out, `"State": "evicted"`) != evicted {
				return errText(out)
			}
			return nil
		})
	}
}
