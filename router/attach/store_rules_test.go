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

	"weft/api/workload"
	"weft/internal/hint"
	"weft/router/attach/endpoints"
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
		h.DockerDriver().lendKeptAddr(t.Context(), wholeRange, endpoints.Request{})
	}

	for i, key := range keys {
		joins := Access{From: AccessOpen} // what its labels say
		if a := h.store.get(key); a != nil {
			joins = a.Access
		}
		a, err := h.DockerDriver().takeAddress(key, endpoint{Network: "weft", ID: key, Addr: addr(i + 1)}, "", "new", joins)
		if err != nil || a.Access != rules[i] || h.store.get(key).Access != rules[i] {
			t.Errorf("container %d joined as %+v, %v; want the rules %+v", i, a, err, rules[i])
		}
	}
}

func TestRulesOutliveTheAttachment(t *testing.T) {
	label := Access{From: AccessLabel, Rules: "*"}
	for name, tc := range map[string]struct {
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
		h.stored(withAddr(1, tc.before))
		if err := h.store.drop(tc.before.Key); err != nil {
			t.Fatal(err)
		}

		h.reload(func() {})
		h.stored(withAddr(2, tc.after))
		if got := h.store.get(tc.after.Key).Access; got != tc.want {
			t.Errorf("%s: %+v, want %+v", name, got, tc.want)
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
		h.watcher.inspectNow(t.Context(), key)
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
		labels := map[string]string{workload.LabelAllow: "*"}
		if db, web := h.store.get("a").Access, h.store.get("b").Access; web != label ||
			db.withLabels("a", labels) != (Access{From: AccessReset}) {
			t.Errorf("offline %v: db has %+v, and web %+v", offline, db, web)
		}
	}
}

func (h *testHost) setsRules(key string, rules Access) {
	h.t.Helper()
	req := Request{Container: key, Allow: &rules.Rules}
	if rules.From != AccessFlag {
		req = Request{Container: key, RemoveAllow: true}
	}
	if _, err := h.Attach(h.t.Context(), req); err != nil {
		h.t.Fatal(err)
	}
}

// wantRules compares the rules of some attachments, but not their slots.
func (h *testHost) wantRules(when string, want map[string]Access) {
	h.t.Helper()
	for key, rules := range want {
		if got := withoutSlot(h.store.get(key).Access); got != rules {
			h.t.Errorf("%s: %s has %+v, want %+v", when, key, got, rules)
		}
	}
}

func withoutSlot(rules Access) Access {
	rules.Compose = ComposeReplica{}
	return rules
}

func (h *testHost) loseState() {
	h.t.Helper()
	if err := os.Remove(h.stateFile()); err != nil {
		h.t.Fatal(err)
	}
}

func TestRulesSurviveALostStateFile(t *testing.T) {
	const pod, opened = "cni:pod:eth0", "podman:opened:eth0"
	h := joined(t)
	h.stored(
		withAddr(1, attachment{Key: "db", Access: Access{From: AccessOpen}}),
		withAddr(2, attachment{Key: "web", Access: Access{From: AccessOpen}}),
		withAddr(3, attachment{Key: pod, Workload: workloadInfo{UID: "1"}}),
		withAddr(4, attachment{Key: opened}),
	)
	for _, key := range []string{"db", pod, opened} {
		h.setsRules(key, onlyAPI)
	}
	h.setsRules(opened, Access{})
	loseAndAdopt := func() {
		h.reload(h.loseState)
		// The kernel knows only the workloads' keys.
		for i, key := range []string{"db", "web", pod, opened} {
			h.stored(withAddr(i+1, attachment{Key: key}))
		}
	}

	loseAndAdopt()
	h.wantRules("after the loss", map[string]Access{"db": onlyAPI, "web": {}, pod: onlyAPI, opened: {}})

	h.setsRules(pod, Access{})
	loseAndAdopt()
	h.wantRules("after the second loss", map[string]Access{"db": onlyAPI, pod: {}})
}

func TestRulesSurviveARestore(t *testing.T) {
	h := joined(t)
	open := Access{From: AccessOpen}
	h.stored(
		withAddr(1, attachment{Key: "was open", Access: open}),
		withAddr(2, attachment{Key: "was wider", Access: Access{From: AccessFlag, Rules: "*"}}),
		withAddr(3, attachment{Key: "open", Access: open}),
	)
	backup := filepath.Join(t.TempDir(), "state.db")
	copyFile := func(from, to string) {
		b, err := os.ReadFile(from)
		if err = errors.Join(err, os.WriteFile(to, b, 0o600)); err != nil {
			t.Fatal(err)
		}
	}

	h.reload(func() { copyFile(h.stateFile(), backup) })
	h.setsRules("was open", onlyAPI)
	h.setsRules("was wider", onlyAPI)
	h.reload(func() { copyFile(backup, h.stateFile()) })
	h.wantRules("after the restore", map[string]Access{"was open": onlyAPI, "was wider": onlyAPI, "open": open})
}

// Release 0.6.0 wrote no entry for an attached workload, and left an inherited one behind when its rules changed.
func TestRulesOfAnEarlierReleaseAreCompleted(t *testing.T) {
	h := newRealHost(t)
	attached := func(rules Access) {
		h.stored(withAddr(1, attachment{Key: "a", Access: rules}), withAddr(2, attachment{Key: "b", Access: rules}))
	}
	attached(onlyAPI)
	h.reload(func() {
		const stale = `{"a": {"Name": "a", "Access": {"From": "flag", "Rules": "*"}, "Since": "2026-01-01T00:00:00Z"}}`
		if err := os.WriteFile(filepath.Join(h.stateDir, KeptRulesFile), []byte(stale), 0o600); err != nil {
			t.Fatal(err)
		}
	})

	h.adoptRunning()
	h.wantRules("after the upgrade", map[string]Access{"a": onlyAPI, "b": onlyAPI})

	h.reload(h.loseState)
	attached(Access{})
	h.wantRules("after a loss", map[string]Access{"a": onlyAPI, "b": onlyAPI})
}

// A change of rules that one of the two files refuses is in neither.
func TestUnwrittenRulesDoNotApply(t *testing.T) {
	for name, breaks := range map[string]func(*testHost) (mend func()){
		"state file": (*testHost).broken,
		"rules file": func(h *testHost) func() {
			h.store.txData.keptRules.path = filepath.Join(h.stateFile(), "below a file")
			return func() {}
		},
	} {
		h := joined(t)
		const key = "podman:db:eth0"
		h.stored(withAddr(1, attachment{Key: key, Access: onlyAPI}))

		mend := breaks(h)
		for _, req := range []Request{{Container: key, Allow: new("*")}, {Container: key, RemoveAllow: true}} {
			if _, err := h.Attach(t.Context(), req); err == nil {
				t.Errorf("broken %s: %+v has succeeded", name, req)
			}
		}
		mend()
		h.wantRules("broken "+name, map[string]Access{key: onlyAPI})

		h.reload(h.loseState)
		h.stored(withAddr(1, attachment{Key: key}))
		h.wantRules("broken "+name+", and then a loss", map[string]Access{key: onlyAPI})
	}
}

func TestCorruptKeptRulesAreAnError(t *testing.T) {
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, KeptRulesFile), []byte(`{"a":`), 0o600); err != nil {
		t.Fatal(err)
	}
	_, err := openKeptRules(dir, nil)
	if err == nil || !strings.Contains(err.Error(), KeptRulesFile) {
		t.Errorf("openKeptRules = %v, want an error that names the file", err)
	}

	// A restored file would readmit the sources that were removed after the backup.
	hint := strings.Join(hint.All(err), "; ")
	if !strings.HasPrefix(hint, "delete") || !strings.Contains(hint, "sources that you have since removed") {
		t.Errorf("the hint is %q, want it to advise deletion first, and to warn of a restore", hint)
	}
}
