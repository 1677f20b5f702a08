package integration

import (
	"bytes"
	"encoding/json"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"weft/dev/testenv"
	"weft/internal/netlab"
	"weft/router/statefile/statedb"
)

func idOf(t *testing.T, h *netlab.Host) string {
	t.Helper()
	return do(t, h, "report", "-f", "{{.Router.ID}}")
}

// editState changes the state file of a host whose router is not running.
func editState(t *testing.T, h *netlab.Host, edit func(*statedb.DB) error) {
	t.Helper()
	if err := h.Do(func() error {
		db, err := statedb.Open(stateFile)
		if err != nil {
			return err
		}
		defer db.Close()
		return edit(db)
	}); err != nil {
		t.Fatal(err)
	}
}

// startWaiting starts a script, and returns once weft reports that it is waiting.
func startWaiting(t *testing.T, h *netlab.Host, name, command string) *netlab.Proc {
	t.Helper()
	p, err := h.Start(name, "bash", "-c", `weft() { "`+weft+`" "$@"; }; `+command)
	if err != nil {
		t.Fatal(err)
	}

	eventually(t, 30*time.Second, command+" waits", func() error {
		if !strings.Contains(p.Log(), "waiting") {
			return errText(p.Log())
		}
		return nil
	})
	return p
}

func TestHintsBeforeJoining(t *testing.T) {
	hs := newHosts(t, newLab(t), netlab.HostOptions{}, "host1", "host2")
	member, h := hs[0], hs[1]
	runHint(t, member, "weft launch")
	customize(t, member)
	launch := "weft launch " + do(t, member, "token") + " " + member.Addr().String()

	do(t, member, "stop")
	followHints(t, h, hintCase{
		name:    "the first host never comes",
		setup:   launch,
		check:   "weft status",
		problem: "if that never happens",
		start:   "weft reset",
		then:    "weft launch",
		fixed:   "weft prime && weft status",
	})

	runHint(t, h, "weft reset && "+launch)
	prime := hintFor(t, h, "weft rmpeer host3", "has not joined its mesh", "weft prime")
	interrupted := startWaiting(t, h, "interrupted", prime)
	do(t, h, "stop")
	ended(t, prime, interrupted)
	_, hint, ok := strings.Cut(interrupted.Log(), "the router is stopping")
	if !ok {
		t.Fatalf("%s does not report the stop:\n%s", prime, interrupted.Log())
	}
	runHint(t, h, commandIn(hint, "weft start"))

	retried := startWaiting(t, h, "retried", prime)
	runHint(t, member, "weft launch --resume && weft connect "+h.Addr().String())
	ended(t, prime, retried)
	if err := retried.Wait(); err != nil {
		t.Fatalf("%s: %v\n%s", prime, err, retried.Log())
	}
	refused(t, h, []string{"rmpeer", "host3"}, `no host "host3" is known`)
}

//weft:stage hints
func TestHintsForFormerMembers(t *testing.T) {
	testenv.Long(t)
	hs := newHosts(t, newLab(t), netlab.HostOptions{}, "host1", "host2")
	member, h := hs[0], hs[1]
	launchMesh(t, hs, "--no-port-mapping")
	waitPeers(t, hs...)

	const joined = "weft prime && weft status"
	followHints(t, h, hintCase{
		name: "restored from a backup after a reset",
		setup: "weft stop && cp -a /var/lib/weft /run/backup && weft launch --resume && weft prime && weft reset && " +
			"cp -aT /run/backup /var/lib/weft && weft launch --resume",
		check:   "weft status",
		problem: "has left the mesh permanently",
		start:   "weft stop",
		then:    "weft launch " + do(t, member, "token"),
		fixed:   joined,
	})
	waitPeers(t, hs...)

	do(t, member, "evict", "--force", idOf(t, h))
	invited := "weft launch " + do(t, member, "token", "--uses", "1")
	followHints(t, h, hintCase{
		name:    "evicted, and invited again",
		setup:   "weft stop && " + invited,
		check:   "weft logs",
		problem: "was evicted from the mesh",
		start:   "weft reset",
		then:    invited,
		fixed:   joined,
	})
	waitPeers(t, hs...)
}

// The only other host is dead, and then this host's state file is damaged.
func TestHintsAfterPartialRestore(t *testing.T) {
	hs := newHosts(t, newLab(t), netlab.HostOptions{}, "host1", "host2")
	h := hs[1]
	launchMesh(t, hs, "--no-port-mapping")
	waitPeers(t, hs...)
	customize(t, h)
	awaitWrites(t, h)

	if err := hs[0].Kill(); err != nil {
		t.Fatal(err)
	}
	killRouter(t, h)
	intact := []byte("a value that the disk will damage")
	editState(t, h, func(db *statedb.DB) error { return db.Apply("test", map[string][]byte{"key": intact}, nil) })
	file, err := h.ReadFile(stateFile)
	if err == nil {
		err = h.WriteFile(stateFile, bytes.ReplaceAll(file, intact, bytes.ToUpper(intact)), 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}

	out, _ := outputOf(h, "weft restore "+stateFile)
	_, hints, ok := strings.Cut(out, "partially restored")
	if !ok {
		t.Fatalf("weft restore does not report a partial restore:\n%s", out)
	}

	runHint(t, h, commandIn(hints, "weft start"))
	statusWarns(t, h, "may be stale")
	runHint(t, h, commandIn(hints, "weft prime"))
	do(t, h, "attach", "netns:"+boxOn(t, h))
	stopsReporting(t, h, "weft status", "may be stale")

	// The restarted router has never reached its target, which is the dead host.
	says(t, h, time.Minute, []string{"report", "-f", "{{range .Router.Targets}}{{.State}} {{end}}"}, "retrying")
	finds(t, h, nil, "host2", "links", "host1 is not responding", "weft rmpeer")
	if d, shown := doctor(t, h); strings.Count(strings.Join(d.wrong(), "\n"), "links") != 1 {
		t.Errorf("the dead host is not reported exactly once:\n%s", shown)
	}
}

// Two hosts cannot start their routers, because their identity files are corrupt. One is reset, and the other
// rejoins with a new identity.
//
//weft:stage hints
func TestHintsForCorruptIdentity(t *testing.T) {
	testenv.Long(t)
	hs := newHosts(t, newLab(t), netlab.HostOptions{}, "host1", "reset", "renewed")
	member, reset, renewed := hs[0], hs[1], hs[2]
	runHint(t, member, "weft launch")
	customize(t, member)
	const corrupt = "weft stop && echo garbage >/var/lib/weft/identity"
	ids := map[*netlab.Host]string{}
	// Observers do not vote, so the quorum remains.
	for _, h := range hs[1:] {
		runHint(t, h, "weft launch --ipalloc-init observer "+do(t, member, "token")+" && weft attach netns:"+boxOn(t, h))
		ids[h] = idOf(t, h)
		runHint(t, h, corrupt)
	}

	out, err := outputOf(reset, hintFor(t, reset, "weft reset", "cannot start a router", "weft reset --force"))
	if err != nil {
		t.Fatalf("the forced reset: %v\n%s", err, out)
	}
	nothingIsLeft(t, reset)
	commands := map[*netlab.Host]string{reset: commandIn(out, "weft rmpeer")}

	commands[renewed], _, _ = strings.Cut(hintFor(t, renewed, "weft launch --resume", "read identity", "weft rmpeer"), "'")
	runHint(t, renewed, "rm /var/lib/weft/identity && weft launch --resume && weft prime")
	waitPeers(t, member, renewed)

	for h, command := range commands {
		says(t, member, time.Second, []string{"status", "ipam"}, ids[h])
		eventually(t, 2*time.Minute, h.Name()+" has been absent for long enough", func() error {
			if out, _ := outputOf(member, command+" "+ids[h]); strings.Contains(out, "try again in") {
				return errText(out)
			}
			return nil
		})
		keepsSetup(t, member, command)
	}

	eventually(t, 20*time.Second, "the addresses of both are reclaimed", func() error {
		if out := do(t, member, "report", "-f", "{{range .IPAM.Owners}}{{.ID}} {{end}}"); strings.Contains(out, ids[reset]) ||
			strings.Contains(out, ids[renewed]) {
			return errText(out)
		}
		return nil
	})
}

// withoutKeyProof builds a weft that does not prove the ownership of its WireGuard key. Every release does.
func withoutKeyProof(t *testing.T) string {
	t.Helper()
	path, err := filepath.Abs("../mesh/record.go")
	if err != nil {
		t.Fatal(err)
	}
	source, err := os.ReadFile(path)
	proof := regexp.MustCompile(`wire.TLV\{Type: extKeyProof, .*\n`)
	if err != nil || !proof.Match(source) {
		t.Fatalf("%s does not add the proof: %v", path, err)
	}

	dir := t.TempDir()
	overlay, _ := json.Marshal(map[string]any{"Replace": map[string]string{path: dir + "/record.go"}})
	for name, data := range map[string][]byte{"record.go": proof.ReplaceAll(source, nil), "overlay.json": overlay} {
		if err := os.WriteFile(filepath.Join(dir, name), data, 0o600); err != nil {
			t.Fatal(err)
		}
	}

	if out, err := command("..", "go", "build", "-trimpath", "-overlay", dir+"/overlay.json", "-o", dir+"/weft", "./cmd/weft"); err != nil {
		t.Fatalf("build weft without the key proof: %v\n%s", err, out)
	}
	return dir + "/weft"
}

// Clients are added with the keys of two hosts that join later.
//
//weft:stage hints
func TestHintsForUnprovenKey(t *testing.T) {
	testenv.Long(t)
	netlab.Require(t, "go", "wg")
	hs := newHosts(t, newLab(t), netlab.HostOptions{}, "gateway", "owner", "claimant")
	h := hs[0]
	install(t, withoutKeyProof(t), hs[1:]...)
	runHint(t, h, "weft launch")
	customize(t, h)
	token := do(t, h, "token")

	do(t, h, "stop")
	keys := map[*netlab.Host]string{}
	for _, x := range hs[1:] {
		keys[x] = said(t, x, "weft launch --no-port-mapping "+token+" >&2; wg show weftwg public-key; weft stop >&2")
	}
	runHint(t, h, "weft launch --resume")
	for x, key := range keys {
		do(t, h, "client", "add", x.Name()+"-laptop", "--endpoint", "192.0.2.1", "--public-key", key)
	}

	runHint(t, hs[1], "weft launch --resume")
	followHint(t, h, "weft status", "without proof", "weft client rm")
	waitPeers(t, h, hs[1])

	runHint(t, hs[2], "weft launch --resume")
	followHints(t, h, hintCase{
		name:    "the key is the client's",
		check:   "weft status",
		problem: "without proof",
		start:   "weft evict",
		end:     ",",
		fixed:   "weft status && wg show weftwg peers | grep -F " + keys[hs[2]],
	})
}
