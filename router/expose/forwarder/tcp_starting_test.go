package forwarder

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

func TestStartupWindow(t *testing.T) {
	// Each step is a duration that passes, "served" for a client that gets through, or the replicas from then on.
	const crashLoop = "a 10s none 1s a 10s none 1s a 10s none 1s a"
	for name, tt := range map[string]struct {
		steps string
		wait  time.Duration // of a client that all replicas refuse
	}{
		"a new replica":               {"a", 30 * time.Second},
		"a replica of 20 s":           {"a 20s", 10 * time.Second},
		"an old replica":              {"a 31s", 0},
		"the same list again":         {"a 31s a", 0},
		"a new one beside an old one": {"a 1m a,b 5s", 25 * time.Second},
		"one of two stops":            {"a,b 1m a", 0},
		"a replacement":               {"a 1m b", 30 * time.Second},
		"a restart after serving":     {"a 1s served 1m none 1s a", 30 * time.Second},
		"a restart after idle hours":  {"a 2h none 1s a", 30 * time.Second},
		"an early crash":              {"a 10s none 1s a", 19 * time.Second},
		"a crash loop":                {crashLoop, 0},
		"a slow crash loop":           {"a 3m none 1m a 3m none 1m a", 0},
		"two crash loops":             {"a,b 20s a 1s a,b 20s b 1s a,b", 0},
		"a crash loop after serving":  {"a 1s served 1h none 1s " + crashLoop, 0},
		"a repaired crash loop":       {crashLoop + " none b", 30 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := &startupWindow{lastStart: map[string]time.Time{}}
				for step := range strings.FieldsSeq(tt.steps) {
					switch pause, err := time.ParseDuration(step); {
					case err == nil:
						time.Sleep(pause)
					case step == "served":
						_, _ = w.dial(t.Context(), failWith(nil))
					case step == "none":
						w.setReplicas(nil)
					default:
						w.setReplicas(strings.Split(step, ","))
					}
				}
				expectWait(t.Context(), t, w, failWith(syscall.ECONNREFUSED), tt.wait)
			})
		})
	}
}

func failWith(err error) func() (net.Conn, error) {
	return func() (net.Conn, error) { return nil, err }
}

// expectWait checks that a client fails after the given time, or at most one pause later.
func expectWait(
	ctx context.Context, t *testing.T, w *startupWindow, dial func() (net.Conn, error), want time.Duration,
) {
	t.Helper()
	began := time.Now()
	_, err := w.dial(ctx, dial)
	if got := time.Since(began); err == nil || got < want || got > want+min(want, time.Second) {
		t.Errorf("the client got %v after %v, want an error after %v", err, got, want)
	}
}

func TestWaitOfOneClient(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := &startupWindow{lastStart: map[string]time.Time{}}
		w.setReplicas([]string{"a"})

		// Silence, as from an access rule, is no sign of a server that will listen.
		expectWait(t.Context(), t, w, failWith(os.ErrDeadlineExceeded), 0)

		// Closing the port ends the wait.
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
		defer cancel()
		expectWait(ctx, t, w, failWith(syscall.ECONNREFUSED), 3*time.Second)

		// A replica that is gone after its refusal is waited for, but ever new replicas do not prolong the wait.
		var err error = syscall.ECONNREFUSED
		expectWait(t.Context(), t, w, func() (net.Conn, error) {
			w.setReplicas([]string{time.Now().String()})
			defer func() { err = errors.New("there is no backend") }()
			return nil, err
		}, startupTime)
	})
}

// What a client has sent before its replica listens arrives, even if the client has left and the router has restarted.
func TestStartingReplicaLosesNothing(t *testing.T) {
	for _, restart := range []bool{false, true} {
		t.Run(fmt.Sprint("restart=", restart), func(t *testing.T) {
			h := newPortHost(t)
			h.backend.Store(new(netip.MustParseAddrPort("127.0.0.1:81")))
			router := h.startRouter(webPort)

			client, err := h.dial(t.Context(), webPort)
			h.must(err)
			_, err = io.WriteString(client, "early line")
			h.must(errors.Join(err, client.Close()))
			h.await("the replica has refused", h.hasRefused)
			if restart {
				router.Leave()
				h.startRouter(webPort)
			}

			server, err := h.ns.Listen(t.Context(), "81")
			h.must(err)
			defer time.AfterFunc(startupTime, func() { server.Close() }).Stop()
			defer server.Close()
			conn, err := server.Accept()
			h.must(err)
			defer conn.Close()
			if got, err := io.ReadAll(conn); string(got) != "early line" || err != nil {
				t.Errorf("the replica got %q, %v", got, err)
			}
		})
	}
}

// A retired forwarder's backends may pass to other containers, so the next router's pings must not keep them valid.
func TestLaterRouterDoesNotRenewBackends(t *testing.T) {
	p := newForwarderProcess("")
	p.lastRequest.Store(new(time.Now().Add(-2 * backendsLifetime)))
	p.retire()

	fds, err := syscall.Socketpair(syscall.AF_UNIX, syscall.SOCK_SEQPACKET|syscall.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	router, _ := connOf(os.NewFile(uintptr(fds[0]), ""))
	own, _ := connOf(os.NewFile(uintptr(fds[1]), ""))
	defer router.Close()
	go p.serveRouter(t.Context(), own)

	sendErr := sendMessage(router, message{Op: opPing})
	if _, _, err := receiveMessage(router); err != nil || sendErr != nil {
		t.Fatal(sendErr, err)
	}
	sent := BackendList{ByRank: [][]netip.AddrPort{{netip.MustParseAddrPort("10.32.0.1:80")}}}
	if got := p.unlessStale(webPort, sent); got.ByRank != nil {
		t.Errorf("the backends %v are still valid", got.ByRank)
	}
}

func TestMostReplicasFitInMessage(t *testing.T) {
	list := BackendList{
		ByRank:   slices.Repeat([][]netip.AddrPort{{netip.MustParseAddrPort("100.100.100.100:65535")}}, MaxBackends),
		Replicas: slices.Repeat([]string{"4294967295"}, MaxReplicas),
	}
	if b, err := json.Marshal(message{Op: opPort, Port: webPort, Backends: list}); err != nil || len(b) > maxMessage {
		t.Errorf("the message has %d bytes: %v", len(b), err)
	}
}

// hasRefused reports whether a connection attempt has failed in the namespace, according to the kernel's counter.
func (h *portHost) hasRefused() bool {
	snmp, err := exec.Command("nsenter", fmt.Sprintf("--net=/proc/%d/fd/%d", os.Getpid(), h.ns.FD()),
		"cat", "/proc/net/snmp").Output()
	h.must(err)
	// The first line for TCP has the counters' names, and the second their values.
	_, tcp, _ := strings.Cut(string(snmp), "\nTcp:")
	names, values, _ := strings.Cut(tcp, "\nTcp:")
	return strings.Fields(values)[slices.Index(strings.Fields(names), "AttemptFails")] != "0"
}
