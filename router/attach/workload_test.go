package attach

import (
	"net/netip"
	"strings"
	"testing"

	"weft/api/workload"
)

func TestWorkloadAddrs(t *testing.T) {
	for _, tc := range []struct{ subnets, ips, want string }{
		{"", "", ""},
		{"", "10.32.0.9", "ip:10.32.0.9/12"},
		{"", "10.32.1.9/24 192.0.2.1/24", "ip:10.32.1.9/24 ip:192.0.2.1/24"},
		{"10.32.1.0/24 10.32.2.0/24", "10.32.2.9", "ip:10.32.2.9/24 net:10.32.1.0/24"},
		{"10.32.1.0/24", "10.32.1.9/24", "ip:10.32.1.9/24"},
		{"10.32.1.0/24", "10.32.1.9/12", "the static IP 10.32.1.9/12 does not match 10.32.1.0/24"},
		{"10.32.1.0/24", "10.32.2.9/24", "the static IP 10.32.2.9 is outside [10.32.1.0/24]"},
		{"", "192.0.2.1", "the static IP 192.0.2.1 is outside [10.32.0.0/12]"},
		{"", "net:default", `"net:default" is not an IP address`},
		{"", strings.Repeat("10.32.0.9 ", 17), "at most 16 subnets and static IPs are allowed"},
	} {
		req := workload.Request{IPs: strings.Fields(tc.ips)}
		for s := range strings.FieldsSeq(tc.subnets) {
			req.Subnets = append(req.Subnets, netip.MustParsePrefix(s))
		}
		args, err := workloadAddrs(req, netip.MustParsePrefix("10.32.0.0/12"))
		got := strings.Join(args, " ")
		if err != nil {
			got = err.Error()
		}
		if got != tc.want {
			t.Errorf("subnets %q, static IPs %q: %s, want %s", tc.subnets, tc.ips, got, tc.want)
		}
	}
}

func TestWorkloadShortKeys(t *testing.T) {
	id := strings.Repeat("0123456789abcdef", 4)
	for key, want := range map[string]string{
		"cni:" + id + ":eth0":            id[:12],
		"podman:" + id + ":eth0":         id[:12],
		"cni:cnitool-0123456789abc:eth0": "cni:cnitool-0123456789abc:eth0", // its first 12 characters are not unique
	} {
		if got := shortKey(key); got != want {
			t.Errorf("%s: %s, want %s", key, got, want)
		}
	}
}
