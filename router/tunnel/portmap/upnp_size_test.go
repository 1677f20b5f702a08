package portmap

import (
	"io"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"net/url"
	"runtime"
	"strings"
	"testing"
)

func TestLargeDescriptionIsCheap(t *testing.T) {
	text := `<root xmlns="urn:schemas-upnp-org:device-1-0"><device><deviceList>` + strings.Repeat("<device/>", 110_000)
	gateway := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		_, _ = io.WriteString(w, text)
	}))
	defer gateway.Close()
	description, _ := url.Parse(gateway.URL)

	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	_, _, err := findService(t.Context(), Place{Gateway: netip.MustParseAddr("127.0.0.1")}, description, 6783)
	runtime.ReadMemStats(&after)
	if used := (after.TotalAlloc - before.TotalAlloc) >> 20; err == nil || used > 100 {
		t.Errorf("allocated %d MiB, with the error %v", used, err)
	}
}
