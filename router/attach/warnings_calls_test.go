package attach

import (
	"context"
	"errors"
	"net/netip"
	"strings"
	"testing"

	"weft/api/report"
	"weft/docker/plugin"
)

func TestFailedCallIsReportedUntilOneSucceeds(t *testing.T) {
	h := joined(t)
	driver := TrackedDriver{h.DockerDriver()}
	obtain := func(ctx context.Context, subnet string, wanted netip.Addr) error {
		_, err := driver.RequestAddress(ctx, pfx(subnet), netip.Prefix{}, wanted, "")
		return err
	}
	reports := func(when string, want bool) {
		t.Helper()
		got := driver.Notices()
		if !want {
			if len(got) != 0 {
				t.Errorf("%s: notices = %+v, want none", when, got)
			}
			return
		}
		if len(got) != 1 {
			t.Fatalf("%s: notices = %+v, want one", when, got)
		}
		if got[0].Code != report.NoticeRuntimeCallFailed {
			t.Errorf("%s: Code = %v, want %v", when, got[0].Code, report.NoticeRuntimeCallFailed)
		}
		if lead := "failed to allocate an address for Docker at "; !strings.HasPrefix(got[0].Message, lead) {
			t.Errorf("%s: Message = %q, want it to begin with %q", when, got[0].Message, lead)
		}
		if got[0].Hint == "" {
			t.Errorf("%s: the notice has no hint", when)
		}
	}

	const small = "10.32.1.0/30"
	if err := errors.Join(obtain(t.Context(), small, netip.Addr{}), obtain(t.Context(), small, netip.Addr{})); err != nil {
		t.Fatal(err)
	}
	mistakes := func(want bool) {
		t.Helper()
		waited, cancel := context.WithTimeout(t.Context(), 0)
		defer cancel()
		_, unknown := driver.JoinSandbox(t.Context(), "n", "e", plugin.Sandbox{Root: "/"})
		for what, err := range map[string]error{
			"a full subnet":       obtain(waited, small, netip.Addr{}),
			"an address in use":   obtain(t.Context(), small, netip.MustParseAddr("10.32.1.1")),
			"a foreign subnet":    obtain(t.Context(), "192.0.2.0/24", netip.Addr{}),
			"an unknown endpoint": unknown,
		} {
			if err == nil || strings.Contains(err.Error(), context.DeadlineExceeded.Error()) {
				t.Errorf("%s: error = %v, want an explanation", what, err)
			}
		}
		reports("after the caller's mistakes", want)
	}
	mistakes(false)

	mend := h.broken()
	if obtain(t.Context(), "10.32.2.0/24", netip.Addr{}) == nil {
		t.Fatal("an address was allocated without a state file")
	}
	mend()
	reports("after a failure", true)
	mistakes(true)

	if err := driver.AddNetwork(t.Context(), plugin.Network{ID: "n", Subnet: pfx("10.32.2.0/24")}); err != nil {
		t.Fatal(err)
	}
	reports("after another kind of call", true)

	if err := obtain(t.Context(), "10.32.2.0/24", netip.Addr{}); err != nil {
		t.Fatal(err)
	}
	reports("after a success", false)
}
