package userspace

import (
	"bufio"
	"fmt"
	"log/slog"
	"net"
	"strings"
	"testing"
	"time"
)

// configured returns a device without a link or sockets, which is enough to configure it, and a connection to it.
func configured(t *testing.T) (*Device, net.Conn) {
	t.Helper()
	log := slog.New(slog.DiscardHandler)
	d := &Device{opts: Options{Log: log}, done: make(chan struct{})}
	d.protocol = newProtocol(log, time.Now, func(*endpoint, []byte) {}, func() {})
	here, there := net.Pipe()
	served := make(chan struct{})
	go func() { defer close(served); d.Handle(there) }()
	t.Cleanup(func() { here.Close(); <-served })
	return d, here
}

// ask sends an operation and returns the response.
func ask(t *testing.T, c net.Conn, operation string) string {
	t.Helper()
	c.SetDeadline(time.Now().Add(time.Minute))
	if _, err := fmt.Fprint(c, operation+"\n\n"); err != nil {
		t.Fatal(err)
	}

	var all strings.Builder
	for in := bufio.NewReader(c); ; {
		line, err := in.ReadString('\n')
		if err != nil {
			t.Fatal(err)
		}
		if line == "\n" {
			return all.String()
		}
		all.WriteString(line)
	}
}

func hex32(n int) string { return fmt.Sprintf("%064x", n) }

// A client that requests the state and does not read the response does not block handshakes.
func TestStalledUAPIReaderDoesNotBlockHandshakes(t *testing.T) {
	dev, conn := configured(t)
	peers := "set=1\nprivate_key=" + hex32(1)
	for i := range 100 {
		peers += "\npublic_key=" + hex32(i+9)
	}
	if got := ask(t, conn, peers); got != "errno=0\n" {
		t.Fatalf("set returned %q, want errno=0", got)
	}

	if _, err := fmt.Fprint(conn, "get=1\n\n"); err != nil {
		t.Fatal(err)
	}
	if _, err := conn.Read(make([]byte, 1)); err != nil {
		t.Fatal(err)
	}

	stepped := make(chan struct{})
	go func() { defer close(stepped); dev.protocol.runTimers(startTime) }()
	select {
	case <-stepped:
	case <-time.After(time.Minute):
		t.Error("the device waits for the reader")
	}
}

// Operations are in the format that wg(8) and wgctrl write, and error numbers are negative, as they expect.
func TestSet(t *testing.T) {
	dev, conn := configured(t)
	own, other := hex32(1), hex32(2)

	if got := ask(t, conn, "set=1\nprivate_key="+own+"\npublic_key="+other+"\nupdate_only=true\nallowed_ip=10.0.0.0/24"); got != "errno=0\n" || len(dev.protocol.peers) != 0 {
		t.Errorf("set with update_only returned %q and left %d peers, want errno=0 and none",
			got, len(dev.protocol.peers))
	}

	ask(t, conn, "set=1\npublic_key="+other+"\nendpoint=[fe80::1%lo]:9\nreplace_allowed_ips=true\nallowed_ip=10.0.0.9/24\nallowed_ip=fd00::/8")
	ask(t, conn, "set=1\npublic_key="+other+"\nallowed_ip=-fd00::/8")
	got := ask(t, conn, "get=1")
	for _, want := range []string{"private_key=" + own + "\n", "endpoint=[fe80::1%lo]:9\n", "allowed_ip=10.0.0.0/24\n"} {
		if !strings.Contains(got, want) {
			t.Errorf("get returned %s, want it to contain %s", got, want)
		}
	}
	if strings.Contains(got, "fd00") {
		t.Errorf("%s still has what was removed", got)
	}

	ask(t, conn, "set=1\npublic_key="+other+"\nremove=true\nupdate_only=true")
	// The zero key removes the private key.
	ask(t, conn, "set=1\nprivate_key="+hex32(0))
	if got := ask(t, conn, "get=1"); strings.Contains(got, "key=") {
		t.Errorf("get returned %s, want no keys after their removal", got)
	}

	for _, c := range []struct{ line, want string }{{"listen_port=65536", "errno=-22\n"}, {"replace_peers=maybe", "errno=-22\n"}, {"nonsense", "errno=-71\n"},
		{"public_key=" + other + "\nremove=maybe", "errno=-22\n"}, {"public_key=12", "errno=-22\n"}, {"public_key=" + other + "\nendpoint=example.org:1", "errno=-22\n"}} {
		_, conn := configured(t)
		if got := ask(t, conn, "set=1\n"+c.line); got != c.want {
			t.Errorf("%s: %q, want %q", c.line, got, c.want)
		}
	}
}

// A partially configured peer does not respond to handshakes yet. It would respond without its preshared key, and the
// other side would retry only after 5 s.
func TestSetIsAtomic(t *testing.T) {
	dev, conn := configured(t)
	conn.SetDeadline(time.Now().Add(time.Minute))

	// The device reads the second part once it has processed the first.
	for _, part := range []string{"set=1\nprivate_key=" + hex32(1) + "\npublic_key=" + hex32(9) + "\n", "preshared"} {
		if _, err := fmt.Fprint(conn, part); err != nil {
			t.Fatal(err)
		}
	}
	dev.protocol.mu.Lock()
	if n := len(dev.protocol.peers); n != 0 {
		t.Errorf("%d peers are there", n)
	}
	dev.protocol.mu.Unlock()

	if got := ask(t, conn, "_key="+hex32(7)); got != "errno=0\n" || len(dev.protocol.peers) != 1 {
		t.Errorf("the completed set returned %q and left %d peers, want errno=0 and one", got, len(dev.protocol.peers))
	}
}
