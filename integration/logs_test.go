package integration

import (
	"fmt"
	"net"
	"os"
	"strings"
	"testing"
	"time"

	"weft/internal/netlab"
)

// `weft logs` finds the router's log both when it runs in the background and when it runs under systemd.
func TestLogs(t *testing.T) {
	netlab.Require(t, "root", "journalctl", "/lib/systemd/systemd-journald")
	lab := newLab(t)
	h := newHosts(t, lab, netlab.HostOptions{}, "host1")[0]
	refused(t, h, []string{"logs"}, "there is no log")
	says := func(nickname string) {
		t.Helper()
		eventually(t, 10*time.Second, "the log belongs to "+nickname, func() error {
			if out := do(t, h, "logs", "--since", "1h"); !strings.Contains(out, "name="+nickname+" ") {
				return errText(out)
			}
			return nil
		})
	}

	do(t, h, "launch", "--nickname", "background")
	says("background")
	do(t, h, "stop")

	// Without this mount, the journal would persist on this machine.
	sh(t, h, "mount -t tmpfs tmpfs /var/log")
	journal, err := h.Start("journald", "/lib/systemd/systemd-journald")
	if err != nil {
		t.Fatal(err)
	}
	router := h.Command(t.Context(), weft, "launch", "--foreground", "--nickname", "unit")
	eventually(t, 10*time.Second, "the journal accepts log lines", func() error {
		stderr, err := streamOfUnit(h, "weft.service")
		if err != nil {
			return err
		}
		router.Stderr = stderr
		if out, _, err := h.Run("sh", "-c", "journalctl --sync; journalctl --unit weft"); !strings.Contains(out, "begun") {
			return fmt.Errorf("%q, %v", out, err)
		}
		return nil
	})

	if err := router.Start(); err != nil {
		t.Fatal(err)
	}
	// Until the router answers, `weft logs` looks for the log of one that has stopped.
	eventually(t, 30*time.Second, "the router answers", func() error {
		_, _, err := h.Run(weft, "status")
		return err
	})
	says("unit")

	if err := router.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	_ = router.Wait() // it was killed
	says("unit")
	if err := journal.Kill(os.Interrupt); err != nil {
		t.Fatal(err)
	}
}

// streamOfUnit connects to the journal as systemd does for a unit's process; sd_journal_stream_fd(3) is the variant
// without a unit. The header is an identifier, the unit, a priority and four flags. One log line follows.
func streamOfUnit(h *netlab.Host, unit string) (stream *os.File, err error) {
	err = h.Do(func() error {
		c, err := net.Dial("unix", "/run/systemd/journal/stdout")
		if err != nil {
			return err
		}
		defer c.Close()
		if _, err := fmt.Fprintf(c, "weft\n%s\n6\n1\n0\n0\n0\nbegun\n", unit); err != nil {
			return err
		}
		stream, err = c.(*net.UnixConn).File()
		return err
	})
	return stream, err
}
