package membership

import (
	"errors"
	"strings"
	"testing"

	"weft/api/report"
	"weft/mesh"
)

func TestInvitationAddresses(t *testing.T) {
	got := withPort([]string{"host1", "host2:1", "2001:db8::1", "[2001:db8::2]"}, 7000)
	if want := "host1:7000 host2:1 [2001:db8::1]:7000 [2001:db8::2]:7000"; strings.Join(got, " ") != want {
		t.Errorf("withPort returns %q, want %s", got, want)
	}

	silent := errors.New("no answer")
	for _, c := range []struct {
		endpoints string
		err       error
		private   bool
	}{
		{"10.0.0.4:6783 [fd00::4]:6783", silent, true},
		{"10.0.0.4:6783", &mesh.CallError{}, false},
		{"203.0.113.1:6783 10.0.0.4:6783", silent, false},
		{"host1:6783 10.0.0.4:6783", silent, false},
	} {
		tip := invitationTip(strings.Fields(c.endpoints), c.err)
		advisesPublic := strings.Contains(tip, "PUBLIC-ADDRESS")
		if strings.Contains(tip, report.PrivateAddresses) != c.private || advisesPublic != errors.Is(c.err, silent) {
			t.Errorf("%s, %T: the hint is %q", c.endpoints, c.err, tip)
		}
	}
}
