package guards

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// invariant says what guards an invariant of ARCHITECTURE.md.
type invariant struct {
	rows  []string // each as GROUP/ROW
	noRow string   // why the invariant, or a part of it, has no row
}

// invariants has an entry for each invariant, by its number.
var invariants = map[int]invariant{
	1: { // on disk before use
		rows: []string{"own-oplog/on-disk", "attach/on-disk", "commits/failed-sync", "commits/no-later-write",
			"commits/failure-is-reported"},
		noRow: "Only a running router can show that it then exits, so TestFsyncFailure in package integration tests that.",
	},
	2: { // only the owner grants, and no host grants or votes while its state may be stale
		rows: []string{"ring/donor-is-owner", "space/stale-grant", "space/stale-vote", "space/stale-takeover",
			"ring/owner-prevails", "ring/batch-is-disjoint"},
		noRow: "The allocation lock is not one check: every function that grants or allocates takes it.",
	},
	3: { // signed entries
		rows: []string{"oplog/signature", "oplog/key-of-author", "oplog/entries-are-verified", "oplog/header-signature",
			"grants/signature-of-copy"},
	},
	4: { // changes of ownership
		rows: []string{"ring/donor-is-author", "ring/donor-is-owner", "ring/takeover-version", "ring/takeover-majority",
			"ring/takeover-confirmed", "ring/takeover-in-order",
			"checkpoints/majority", "checkpoints/latest", "checkpoints/only-lasting", "checkpoints/no-base-after-unread",
			"checkpoints/force-before-horizon", "rollback/before-vote", "rollback/before-compaction", "outdated/refused"},
		noRow: "No check keeps the addresses of a failed host: the ring is computed without regard to liveness.",
	},
	5: { // one host per WireGuard key
		rows: []string{"mesh/record-key-proof", "plan/key-owner", "clients/key-of-a-host", "clients/host-names-key"},
	},
	6: { // routes for every range in use
		rows: []string{"subnets/outside-range", "host/tunnel-route", "firewall/unreachable-routes"},
	},
	7: { // unchanged peers keep their sessions
		noRow: "There is no check to remove, because package wireguard has no step that replaces all peers. " +
			"TestSetKeepsUnchangedSessions tests the result.",
	},
	8: { // secrets do not print, and are not in the environment
		rows: []string{"identity/never-printed", "peer-config/preshared-key", "peer-config/private-key",
			"tunnel-process/device-environment"},
		noRow: "A secret.Secret holds its bytes in a closure, which fmt cannot print even without the type's methods. " +
			"The socket that carries it to the router is not a check either.",
	},
	9: { // Router.Run owns the goroutines
		noRow: "This is a rule for the structure of the code, and nothing checks it at run time.",
	},
	10: { // mesh calls the router without a lock
		noRow: "Each call site keeps this rule by itself, and nothing checks it at run time.",
	},
	11: { // an address stays in its network
		rows: []string{"networks/moved-network", "networks/other-network", "networks/default-network",
			"networks/peer-disagrees", "networks/peer-has-not-agreed", "subnets/refused", "attach/stray-address",
			"attach/moved-network", "attach/other-network", "attach/named-workload"},
	},
	12: { // restrictions come before connections
		rows: []string{"firewall/connect-after-rules", "host/attach-after-rules", "client-changes/refused-addition",
			"client-changes/refused-removal", "route-changes/refused-table", "route-changes/refused-route"},
		noRow: "The other operations each have their own check, and read the refusal from a real Host. " +
			"TestRefusedOperations in package integration has the kernel refuse their rules.",
	},
}

func TestInvariantsAreCovered(t *testing.T) {
	count := countInvariants(t)
	if len(invariants) != count {
		t.Errorf("the table has %d invariants, but ARCHITECTURE.md has %d", len(invariants), count)
	}

	exists := map[string]bool{}
	for _, g := range groups {
		for _, r := range g.rows {
			exists[g.name+"/"+r.name] = true
		}
	}
	for number := 1; number <= count; number++ {
		entry := invariants[number]
		if len(entry.rows) == 0 && entry.noRow == "" {
			t.Errorf("invariant %d needs a row, or the reason why it has none", number)
		}
		for _, name := range entry.rows {
			if !exists[name] {
				t.Errorf("invariant %d names the row %s, which does not exist", number, name)
			}
		}
	}
}

// countInvariants returns the length of the list in ARCHITECTURE.md.
func countInvariants(t *testing.T) int {
	t.Helper()
	page, err := os.ReadFile(filepath.Join(root, "ARCHITECTURE.md"))
	if err != nil {
		t.Fatal(err)
	}
	_, rest, _ := strings.Cut(string(page), "\n## Invariants\n")
	section, _, _ := strings.Cut(rest, "\n## ")
	return len(regexp.MustCompile(`(?m)^\d+\. `).FindAllString(section, -1))
}
