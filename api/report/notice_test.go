package report

import (
	"slices"
	"strings"
	"testing"

	"weft/api"
)

func TestNoticesAreRenderedFromDetails(t *testing.T) {
	var r Router
	err := &api.Error{Msg: "disk full", HintText: "df -h"}
	// A message may contain the separator without becoming a hint.
	typed := []Notice{ErrorNotice(NoticeIPAMBlocked, "", err), {Code: NoticeKeyConflict, Message: "a; try: b"}}
	r.AddNotices(typed...)
	if want := []string{api.Describe(err), "a; try: b"}; !slices.Equal(r.Notices, want) {
		t.Errorf("%q, want %q", r.Notices, want)
	}
	if !slices.Equal(r.NoticeDetails, typed) {
		t.Errorf("%q, want %q", r.NoticeDetails, typed)
	}
}

func TestIPAMStatusIsRenderedFromState(t *testing.T) {
	var i IPAM
	state := IPAMState{IPAMExhausted, "off we go", "free some"}
	i.SetState(state)
	if i.Status != "off we go - free some" || i.StatusDetail != state {
		t.Errorf("IPAM = %+v, want the text and hint in Status, and the state in StatusDetail", i)
	}
}

func TestRouterDownMetric(t *testing.T) {
	r := Report{Router: Router{Peers: []Peer{{ID: "a", State: "alive"}, {ID: "b", State: "alive", RouterDown: true}}}}
	down := slices.DeleteFunc(Metrics(r), func(s api.Sample) bool { return s.Name != "weft_peer_router_down" })
	if len(down) != 1 || down[0].Labels["peer"] != "b" || down[0].Value != 1 {
		t.Errorf("weft_peer_router_down = %+v, want one sample of 1, for b", down)
	}
}

func TestStatusIsBounded(t *testing.T) {
	long := strings.Repeat("x", 900_000)
	r := Report{Exposed: &Exposed{Published: make([]Forward, 5120), Domains: []string{long}}}
	notices := NewNotices(NoticeLabelInvalid, long, slices.Repeat([]string{long}, 5000)...)
	r.Router.AddNotices(append(notices, Notice{Code: NoticeAccessClosed, Message: "the last notice"})...)

	status := RenderStatus(r)
	if len(status) > 150_000 || len(r.Router.NoticeDetails) != maxNoticesPerCode+1 {
		t.Errorf("the status has %d bytes and %d notices", len(status), len(r.Router.NoticeDetails))
	}
	for _, want := range []string{"the last notice", "further notices", "4608 of 5120 published ports"} {
		if !strings.Contains(status, want) {
			t.Errorf("the status lacks %q", want)
		}
	}
}
