package kube

import (
	"context"
	"fmt"
	"net/netip"
	"testing"

	"weft/api/report"
)

// listingRouter is the router of a policyWorld, but has another attachment.
type listingRouter struct {
	*policyWorld

	attached report.Attachment
}

func (r listingRouter) Attachments(context.Context) ([]report.Attachment, error) {
	return []report.Attachment{r.attached}, nil
}

// A router that has lost its state file lists its pods without names. Only the namespace x has a policy. The
// enforcer has seen cni:1:eth0 under its name, x/db, but not cni:2:eth0.
func TestAdoptedPodStaysIsolated(t *testing.T) {
	type pod struct {
		namespace, node, addr string
		year                  int
	}
	selected := pod{"x", "n1", "10.32.0.1", 2025}

	for _, tc := range []struct {
		name      string
		container string
		pods      []pod
		isolated  bool
	}{
		{"the pod has the address", "cni:2:eth0", []pod{selected}, true},
		{"an older pod had the address", "cni:2:eth0", []pod{selected, {"y", "n1", "10.32.0.1", 2024}}, true},
		{"a newer pod has the address", "cni:2:eth0", []pod{selected, {"y", "n1", "10.32.0.1", 2026}}, false},
		{"another node's pod claims the address", "cni:2:eth0", []pod{selected, {"y", "n2", "10.32.0.1", 2026}}, true},
		{"the pod has another address", "cni:2:eth0", []pod{{"x", "n1", "10.32.0.2", 2025}}, false},
		{"the pod was deleted by force", "cni:1:eth0", nil, true},
		{"only an older pod has its address", "cni:1:eth0", []pod{{"y", "n1", "10.32.0.1", 2024}}, true},
		{"the workload is no pod", "netns:/run/netns/app", []pod{selected}, false},
	} {
		bubbleTest(t, tc.name, func(t *testing.T) {
			w := newPolicyWorld(t)
			w.denyAll()
			for _, p := range tc.pods {
				w.create("pods", fmt.Sprintf(`"namespace":%[1]q,"name":"db","uid":%[1]q,`+
					`"creationTimestamp":"%[2]d-01-01T00:00:00Z"},"spec":{"nodeName":%[3]q},`+
					`"status":{"podIPs":[{"ip":%[4]q}]}`, p.namespace, p.year, p.node, p.addr))
			}
			e, stop := w.start(t, "")
			stop()

			e.opts.Router = listingRouter{w, report.Attachment{Container: tc.container, Addresses: []netip.Prefix{dbAddr}}}
			// The second compilation relies on what the first has recorded.
			for range 2 {
				if _, err := e.compileAndApply(t.Context()); err != nil {
					t.Fatal(err)
				}
			}
			if got := w.isolated(); got != tc.isolated {
				t.Errorf("%v is isolated: %t, want %t", dbAddr.Addr(), got, tc.isolated)
			}
		})
	}
}
