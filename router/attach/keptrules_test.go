package attach

import (
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"weft/router/attach/internal/endpoints"
)

var onlyAPI = Access{From: AccessFlag, Rules: "api:80"}

// withAddr returns an attachment with the nth address of the range.
func withAddr(n int, a attachment) *attachment {
	a.Addrs = []netip.Prefix{pfx(fmt.Sprintf("10.32.0.%d/12", n))}
	return &a
}

func TestRulesSurviveAnAddressSwap(t *testing.T) {
	h := joined(t)
	keys := []string{dockerID("c1"), dockerID("c2")}
	rules := []Access{onlyAPI, {From: AccessFlag, Rules: "web:80"}}
	addr := func(i int) netip.Addr { return netip.AddrFrom4([4]byte{10, 32, 0, byte(i%2 + 1)}) }
	for i, key := range keys {
		h.stored(withAddr(i+1, attachment{Key: key, Access: rules[i], Networks: []endpoint{{Network: "weft", Addr: addr(i)}}}))
	}
	h.Restore()
	for range keys {
		h.Networks().lend(t.Context(), wholeRange, endpoints.Request{})
	}
	for i, key := range keys {
		joins := Access{From: AccessOpen} // what its labels say
		if a := h.store.get(key); a != nil {
			joins = a.Access
		}
		a, err := h.Networks().take(key, endpoint{Network: "weft", ID: key, Addr: addr(i + 1)}, "", "new", joins)
		if err != nil || a.Access != rules[i] || h.store.get(key).Access != rules[i] {
			t.Errorf("container %d joined as %+v, %v; want the rules %+v", i, a, err, rules[i])
		}
	}
}

func TestRulesOutliveTheAttachment(t *testing.T) {
	label := Access{From: AccessLabel, Rules: "*"}
	for name, c := range map[string]struct {
		before, after attachment
		want          Access
	}{
		"Docker":        {attachment{Key: "a", Access: onlyAPI}, attachment{Key: "a", Access: label}, onlyAPI},
		"new interface": {attachment{Key: "podman:a:eth0", Access: onlyAPI}, attachment{Key: "podman:a:eth1"}, onlyAPI},
		"new sandbox": {
			attachment{Key: "cni:a:eth0", Access: onlyAPI, Workload: workloadInfo{UID: "1"}},
			attachment{Key: "cni:b:eth0", Workload: workloadInfo{UID: "1"}}, onlyAPI,
		},
		"another container": {attachment{Key: "cni:a:eth0", Access: onlyAPI}, attachment{Key: "cni:b:eth0"}, Access{}},
		"new rules":         {attachment{Key: "a", Access: onlyAPI}, attachment{Key: "a", Access: Access{From: AccessFlag}}, Access{From: AccessFlag}},
		"label":             {attachment{Key: "cni:a:eth0", Access: label}, attachment{Key: "cni:a:eth0"}, Access{}},
	} {
		h := joined(t)
		h.stored(withAddr(1, c.before))
		if err := h.store.drop(c.before.Key); err != nil {
			t.Fatal(err)
		}
		h.reload(func() {})
		h.stored(withAddr(2, c.after))
		if got := h.store.get(c.after.Key).Access; got != c.want {
			t.Errorf("%s: %+v, want %+v", name, got, c.want)
		}
	}
}

func TestRemovalForgetsRules(t *testing.T) {
	h := newRealHost(t)
	key := dockerID("c1")
	h.stored(withAddr(1, attachment{Key: key, Access: onlyAPI}))
	if err := h.store.drop(key); err != nil {
		t.Fatal(err)
	}
	for _, exists := range []bool{true, false} {
		h.engine.set("", key, 0)
		if !exists {
			delete(h.engine.pids, key)
		}
		h.watcher.inspect(t.Context(), key)
		if _, err := os.Stat(filepath.Join(h.stateDir, KeptRulesFile)); errors.Is(err, fs.ErrNotExist) == exists {
			t.Errorf("container exists = %v, but Stat of the kept rules = %v; want the file only while it exists",
				exists, err)
		}
	}
}

func TestResetClosesWorkloadsWithRules(t *testing.T) {
	for _, offline := range []bool{false, true} {
		h := newRealHost(t)
		label := Access{From: AccessLabel, Rules: "*"}
		h.stored(
			withAddr(1, attachment{Key: "a", Name: "db", Access: onlyAPI}),
			withAddr(2, attachment{Key: "b", Name: "web", Access: label}),
			withAddr(3, attachment{Key: "netns:/run/netns/blue", Access: onlyAPI}),
		)
		var warnings []string
		if !offline {
			_, warnings, _ = h.DetachAll(t.Context())
		}
		h.reload(func() {
			if offline {
				warnings = DiscardRules(h.stateDir)
			}
			if err := os.Remove(h.stateFile()); err != nil {
				t.Fatal(err)
			}
		})
		if len(warnings) != 2 || !strings.HasSuffix(warnings[0], "rules of db, netns:/run/netns/blue") ||
			!strings.Contains(warnings[1], "again: db\n") {
			t.Errorf("offline %v: warnings = %q, want one that names the dropped rules and one that names db",
				offline, warnings)
		}
		h.stored(withAddr(1, attachment{Key: "a", Access: label}), withAddr(2, attachment{Key: "b", Access: label}))
		labels := map[string]string{LabelAllow: "*"}
		if db, web := h.store.get("a").Access, h.store.get("b").Access; web != label ||
			db.withLabels("a", labels) != (Access{From: AccessReset}) {
			t.Errorf("offline %v: db has %+v, and web %+v", offline, db, web)
		}
	}
}

func TestKeptRulesLimit(t *testing.T) {
	h := joined(t)
	k := h.store.kept
	k.byID = map[string]keptRule{}
	for i := range maxKeptRules {
		k.byID[fmt.Sprint(i)] = keptRule{Access: onlyAPI, Since: time.Unix(int64(i), 0)}
	}
	if err := k.keep(&attachment{Key: "new", Access: onlyAPI}); err != nil {
		t.Fatal(err)
	}
	if _, oldest := k.byID["0"]; oldest || len(k.byID) != maxKeptRules || k.byID["new"].Access != onlyAPI {
		t.Errorf("kept %d entries, the oldest = %v; want %d, with the newest instead of the oldest",
			len(k.byID), oldest, maxKeptRules)
	}
}

func TestCorruptKeptRulesAreAnError(t *testing.T) {
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, KeptRulesFile), []byte(`{"a":`), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := openKeptRules(dir, nil); err == nil || !strings.Contains(err.Error(), KeptRulesFile) {
		t.Errorf("openKeptRules = %v, want an error that names the file", err)
	}
}
