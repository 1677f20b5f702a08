package doctor

import (
	"strings"
	"testing"
	"time"

	"weft/api/report"
)

func TestClients(t *testing.T) {
	phone := report.Client{Name: "phone", State: report.ClientOffline}
	laptop := report.Client{Name: "laptop", State: report.ClientConnected, LastHandshake: time.Unix(1e9, 0)}
	pi := report.Client{Name: "pi", State: report.ClientOffline, LastHandshake: time.Unix(1e9, 0)}
	closing := []Result{{Text: "ufw may drop packets to UDP port 6783", Try: "ufw allow 6783"}}

	for _, tt := range []struct {
		clients []report.Client
		closing []Result
		ok      bool
		text    string
	}{
		{[]report.Client{phone}, nil, true, "1 (1 offline); no handshake yet from phone"},
		{[]report.Client{phone}, closing, false, "no client has connected yet, and ufw may drop"},
		{[]report.Client{laptop, phone}, closing, true, "2 (1 connected, 1 offline)"},
		{[]report.Client{laptop, pi}, nil, true, "if pi cannot reconnect after a clock was set back"},
	} {
		got := checkClients(Facts{Report: report.Report{Clients: tt.clients}, Closing: tt.closing})
		if len(got) != 1 || got[0].OK != tt.ok || !strings.Contains(got[0].Text, tt.text) {
			t.Errorf("got %+v, want %q", got, tt.text)
		}
	}

	if got := checkClients(Facts{Closing: closing}); got != nil {
		t.Errorf("findings without clients = %+v, want none", got)
	}
}

// The notice remains after the client's file has been edited, so it must not fail doctor.
func TestMovedGatewayIsOnlyANote(t *testing.T) {
	f := healthy()
	addNotices(&f.Report.Router, report.NoticeClientEndpointLost, "edit the file", "the endpoint is gone")
	results := Examine(f)
	text := strings.Join(strings.Fields(Render(results)), " ")
	if Problems(results) != 0 || !strings.Contains(text, "-- mesh the endpoint is gone try: edit the file") {
		t.Errorf("want a note with its hint, and no problem:\n%s", Render(results))
	}
}
