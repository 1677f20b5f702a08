package multicast

import (
	"context"
	"log/slog"
	"net"
	"strings"
	"testing"
	"time"

	"weft/dev/testenv"
)

// Another program on the port must not stop the router, and weft status reports it.
func TestPortInUseIsReported(t *testing.T) {
	// Run opens a packet socket first.
	testenv.NeedRoot(t)
	c, err := net.ListenUDP("udp6", &net.UDPAddr{})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()

	m := New(Options{Self: here, Port: c.LocalAddr().(*net.UDPAddr).Port, Log: slog.New(slog.DiscardHandler)})
	if err := m.Run(ctx); err != nil {
		t.Error(err)
	}
	if got := m.Notices(); len(got) != 1 || !strings.Contains(got[0].Message, "address already in use") {
		t.Errorf("the notices are %q", got)
	}
}
