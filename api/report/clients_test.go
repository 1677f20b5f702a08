package report

import (
	"net/netip"
	"testing"
	"time"
)

func TestRenderClients(t *testing.T) {
	now := time.Unix(1e9, 0)
	got := RenderClients([]Client{
		{
			Name:          "laptop",
			State:         ClientConnected,
			Addresses:     []netip.Prefix{netip.MustParsePrefix("10.32.0.5/12")},
			Endpoint:      "203.0.113.9:4711",
			LastHandshake: now.Add(-75 * time.Second),
			RxBytes:       999_960,
			TxBytes:       1234,
			Networks:      []string{"weft"},
		},
		{Name: "guest", State: ClientSuspended, Expires: now.Add(8*time.Hour - time.Second)},
	}, now)

	const want = `NAME    STATE      ADDRESSES     ENDPOINT          HANDSHAKE  RECEIVED  SENT   EXPIRES  NETWORKS
laptop  connected  10.32.0.5/12  203.0.113.9:4711  75s ago    1.0MB     1.2kB  never    weft
guest   suspended  -             -                 never      0B        0B     in 8h    -
`
	if got != want {
		t.Errorf("got:\n%swant:\n%s", got, want)
	}
}
