package integration

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"weft/dev/testenv"
	"weft/internal/netlab"
)

// A reset whose handover stalls keeps the host a member, and a later reset completes it. Here it stalls because a
// voter is off, so that no oplog can be compacted once the host has given up its own vote.
//
//weft:stage hints
func TestHintForStalledReset(t *testing.T) {
	testenv.Long(t)
	hs := newHosts(t, newLab(t), netlab.HostOptions{}, "host1", "host2", "host3")
	donor, recipient, voter := hs[0], hs[1], hs[2]
	launchMesh(t, hs)
	says(t, donor, time.Minute, []string{"report", "-f", "{{len .IPAM.Electors}} voters"}, "3 voters")
	sh(t, recipient, "ip netns add box")
	// Each scattered static IP leaves the first host about ten blocks.
	for round := range 10 {
		var args []string
		for i := round * 16; i < (round+1)*16; i++ {
			args = append(args, fmt.Sprintf("ip:10.%d.%d.77/12", 33+i/64, i%64*4))
		}
		do(t, recipient, append(append([]string{"attach"}, args...), "netns:/run/netns/box")...)
		do(t, recipient, append(append([]string{"detach"}, args...), "netns:/run/netns/box")...)
	}

	do(t, voter, "stop")
	stall := regexp.MustCompile(`(?s)with (\d+) ranges left.*still a member.*\(unreachable: host3\).*repeat .weft reset`)
	stalls := func() (left int) {
		t.Helper()
		_, stderr, err := donor.Run(weft, "reset")
		found := stall.FindStringSubmatch(stderr)
		if err == nil || found == nil || strings.Contains(stderr, "not running") {
			t.Fatalf("the reset returned %v:\n%s", err, stderr)
		}
		left, err = strconv.Atoi(found[1])
		if err != nil {
			t.Fatal(err)
		}
		return left
	}

	left := stalls()
	eventually(t, 20*time.Second, "the router has exited", func() error {
		if _, _, err := donor.Run(weft, "status"); err == nil {
			return errText("it still answers")
		}
		return nil
	})
	// The router that the reset starts may first refill its reserve, which changes the number by a few.
	const batch = 256
	if now := stalls(); now < left-batch/2 {
		t.Errorf("the repeated reset has sent a batch: %d ranges were left, and now %d are", left, now)
	}

	do(t, voter, "launch", "--resume")
	do(t, donor, "reset")
	eventually(t, time.Minute, "host1 owns nothing", func() error {
		owners, _, err := recipient.Run(weft, "status", "ipam")
		if err == nil && strings.Contains(owners, "host1") {
			return errText(owners)
		}
		return err
	})
	do(t, recipient, "attach", "netns:/run/netns/box")
}
