package integration

import (
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"weft/dev/testenv"
	"weft/internal/netlab"
)

// quarantineWait covers the quarantine of a released address, and the periodic reconciliation that ends it.
const quarantineWait = 75 * time.Second

// TestContainerChurnLeaksNothing starts and stops many containers, a few at a time, and checks that neither the host
// nor the router leaks anything. WEFT_SIZE sets their number: 30 by default, and 300 in `make test-long`.
//
//weft:stage docker-load any-docker
func TestContainerChurnLeaksNothing(t *testing.T) {
	netlab.Require(t, "root", "docker")
	many := testenv.Size(t, 30)
	lab := newLab(t)
	h := networkHosts(t, lab, "host1")[0]
	storm := func(n int) {
		t.Helper()
		run := fmt.Sprintf("seq %d | xargs -P 4 -I{} docker run --rm --name c{} --network weft busybox true", n)
		if out, stderr, err := h.RunContext(t.Context(), "sh", "-c", run); err != nil {
			t.Fatalf("start %d containers: %v\n%s%s", n, err, out, stderr)
		}
	}

	// Warm up, so that one-time resources are in the baseline.
	storm(8)
	router := routerPID(t, h)
	var before map[string]string
	eventually(t, quarantineWait, "the host is quiet", func() error {
		before = leftovers(t, h, router)
		if strings.Contains(before["routes"], "blackhole") {
			return errors.New("released addresses are still in quarantine")
		}
		return nil
	})

	begin := time.Now()
	storm(many)
	t.Logf("%d containers in %v", many, time.Since(begin).Round(time.Second))
	eventually(t, quarantineWait, "the host is back in its initial state", func() error { return compare(before, leftovers(t, h, router)) })
}

// leftovers returns the resources that containers could leak on a host.
func leftovers(t *testing.T, h *netlab.Host, router int) map[string]string {
	t.Helper()
	found := map[string]string{}
	// The kernel adds this route after duplicate address detection, a second or two after the first container.
	const lateRoute = "^local fe80:.* dev docker_gwbridge "
	for what, command := range map[string]string{
		"links":      "ip -o link | cut -d: -f2 | sort",
		"routes":     "ip route show table all | grep -v '" + lateRoute + "' | sort; ip rule",
		"rules":      "nft --stateless list ruleset",
		"neighbours": "ip neigh show dev weft nud permanent",
		"goroutines": "busybox wget -q -O - http://127.0.0.1:6782/metrics | grep ^go_goroutines",
		"files":      fmt.Sprintf("ls /proc/%d/fd | wc -l", router),
		"addresses":  weft + " ps",
	} {
		out, stderr, err := h.Run("sh", "-c", command)
		if err != nil {
			t.Fatalf("%s: %v\n%s", command, err, stderr)
		}
		found[what] = strings.TrimSpace(out)
	}

	found["rules"] = withoutOwnerNames(found["rules"])
	return found
}

var lastNumber = regexp.MustCompile(`\d+$`)

// compare returns an error if anything has leaked. It allows for a few transient goroutines and file descriptors.
func compare(before, now map[string]string) error {
	for what, is := range now {
		was := before[what]
		switch what {
		case "goroutines", "files":
			few := 5
			old, _ := strconv.Atoi(lastNumber.FindString(was))
			if n, err := strconv.Atoi(lastNumber.FindString(is)); err != nil || n > old+few {
				return fmt.Errorf("%s: %s, were %s", what, is, was)
			}
		default:
			if is != was {
				return fmt.Errorf("%s are:\n%s\nwere:\n%s", what, is, was)
			}
		}
	}
	return nil
}
