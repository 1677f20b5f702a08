package catalog

import (
	"context"
	"io"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"weft/dev/simnet"
)

func TestStalledBodyIsClosed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		defer time.Sleep(time.Minute) // net/http lingers after it has closed a connection
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		addr := netip.MustParseAddrPort(inShop + ":8500")
		host := simnet.New(1).Host("host1", addr.Addr())
		listener, _ := host.Listen(ctx, addr)
		go newFixture().Serve(ctx, listener)

		conn, _ := host.Dial(ctx, addr)
		defer conn.Close()
		conn.SetDeadline(time.Now().Add(time.Hour))
		io.WriteString(conn, "GET /v1/catalog/services HTTP/1.1\r\nHost: catalog\r\nContent-Length: 9\r\n\r\n")
		if _, err := io.ReadAll(conn); err != nil {
			t.Errorf("the server keeps the connection open: %v", err)
		}
	})
}
