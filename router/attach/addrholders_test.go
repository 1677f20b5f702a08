package attach

import (
	"strings"
	"testing"

	"weft/api/workload"
	"weft/router/payload"
)

// A container can choose its name, so only the attachment that Kubernetes has requested stands for a pod.
func TestOnlyAPodsAttachmentHoldsItsUID(t *testing.T) {
	for _, tc := range []struct {
		what, key string
		req       workload.Request
		want      string
	}{
		{"a pod", "cni:1:eth0", workload.Request{Name: "web.shop", UID: "u"}, "u"},
		{"a pod without a UID", "cni:1:eth0", workload.Request{Name: "web.shop"}, payload.UnknownPod},
		{"a pod with an oversized UID", "cni:1:eth0",
			workload.Request{Name: "web.shop", UID: strings.Repeat("u", payload.MaxPodUID+1)}, payload.UnknownPod},
		{"a CNI container named like a pod", "cni:1:eth0", workload.Request{Name: "web.shop", NoPod: true}, ""},
		{"the same with a UID", "cni:1:eth0", workload.Request{Name: "web.shop", UID: "u", NoPod: true}, ""},
		{"a Podman container named like a pod", "podman:1:eth0", workload.Request{Name: "web.shop", UID: "u"}, ""},
	} {
		t.Run(tc.what, func(t *testing.T) {
			h := joined(t)
			tc.req.NetNS, tc.req.Network = "/proc/self/ns/net", "weft"
			// workloadSpec rejects this namespace, but only after it has copied the request.
			spec, _ := h.workloadSpec(tc.key, tc.req)
			a := &attachment{Key: tc.key, Name: spec.Name}
			a.addAddr(pfx("10.32.0.9/12"), true)
			a.applySpec(spec, h.opts.Domain)
			h.stored(a)

			h.restart(func() {})
			if got := h.AddrHolders(); len(got) != 1 || got[0].Pod != tc.want {
				t.Errorf("holders = %+v, want one with the pod %q", got, tc.want)
			}
		})
	}
}
