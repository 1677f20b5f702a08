package integration

import (
	"testing"

	"weft/internal/netlab"
)

// TestGuideBackup follows docs/backup.md: it backs up a running router, and restores the archive after a loss.
//
//weft:stage any-docker
func TestGuideBackup(t *testing.T) {
	netlab.Require(t, "root", "docker")
	h := guideHosts(t, "backup", newHosts(t, newLab(t), netlab.HostOptions{Docker: true}, "host1")...)[0]
	commands := func(heading string) string {
		return "cd /run/backups\n" + quoted(t, section(t, "docs/backup.md", heading), firstBlock)
	}
	backUp, restore := commands("Back up a host"), commands("Restore a host")
	const processID = "cat /run/weft/weft.lock"
	const identity = "cat /var/lib/weft/identity | sha256sum"

	on(t, h, "mkdir /run/backups; weft launch --dns-ttl 7; weft prime; weft dns-add 192.0.2.7 -h printer.weft.local")
	process, keys := on(t, h, processID), on(t, h, identity)

	// The first attempt fails, as it does when the state changes meanwhile.
	const noSleep = "sleep() { :; }\n"
	on(t, h, noSleep+`tar() { command tar "$@" && ! mkdir /run/tried 2>/dev/null; }`+"\n"+backUp)
	if now := on(t, h, processID); now != process {
		t.Errorf("the backup has restarted the router: its process was %s, and is %s", process, now)
	}

	const listBackups = "cd /run/backups; stat -c '%n %a %i' *; sha256sum *"
	good := on(t, h, `[ "$(stat -c %a /run/backups/*)" = 600 ]; `+listBackups)
	keepsBackup := func(fault, script string) {
		t.Helper()
		if out, _, err := h.Run("bash", "-c", noSleep+script); err == nil {
			t.Errorf("%s, the backup has succeeded: %s", fault, out)
		}
		if now := on(t, h, listBackups); now != good {
			t.Errorf("%s, the backups were:\n%s\nand are:\n%s", fault, good, now)
		}
	}
	keepsBackup("with a state that always changes", `tar() { command tar "$@"; return 1; }`+"\n"+backUp)
	on(t, h, "weft stop; rm -r /var/lib/weft/*")
	keepsBackup("without a state", backUp)

	on(t, h, restore)
	passes(t, h, `weft prime --alone
		weft dns-lookup printer | grep 192.0.2.7
		weft settings | grep 'dns-ttl  *7 '`)
	if on(t, h, identity) != keys {
		t.Error("the restored host has another identity")
	}
}
