package router

import (
	"strings"
	"testing"
	"testing/fstest"
)

func TestForwardingWarnings(t *testing.T) {
	const forced = "net/ipv6/conf/all/force_forwarding"
	for _, tc := range []struct {
		name     string
		sysctls  fstest.MapFS
		wantIPv6 bool
	}{
		{"a dual-stack node", fstest.MapFS{forced: {Data: []byte("1\n")}}, true},
		{"a node without IPv6", fstest.MapFS{forced: {Data: []byte("0\n")}}, false},
		{"before Linux 6.17", fstest.MapFS{}, false},
	} {
		t.Run(tc.name, func(t *testing.T) {
			got := strings.Join(forwardingWarnings(tc.sysctls), "\n")
			if strings.Contains(got, "force_forwarding") != tc.wantIPv6 {
				t.Errorf("the warnings are %q; want one about IPv6: %t", got, tc.wantIPv6)
			}
		})
	}
}
