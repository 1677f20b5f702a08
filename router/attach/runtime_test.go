package attach

import "testing"

// The keys are those of existing state files and interfaces.
func TestRuntimeOfKey(t *testing.T) {
	for _, tc := range []struct {
		key          string
		runtime      Runtime
		netns, short string
	}{
		{"0123456789abcdef", RuntimeDocker, "", "0123456789ab"},
		{"netns:/run/netns/a:b", RuntimeNetNS, "/run/netns/a:b", "netns:/run/netns/a:b"},
		{"pid:4711", RuntimeProcess, "/proc/4711/ns/net", "pid:4711"},
		{"weft:expose", RuntimeOwn, "", "weft:expose"},
		{"held:pid:4711", RuntimeNone, "", "held:pid:4711"},
		{"later:0123456789", RuntimeUnknown, "", "later:0123456789"},
	} {
		runtime, netns, short := runtimeOf(tc.key), namespaceOf(tc.key), shortKey(tc.key)
		if runtime != tc.runtime || netns != tc.netns || short != tc.short {
			t.Errorf("%s: runtime %d, namespace %q, short key %q; want %d, %q, %q",
				tc.key, runtime, netns, short, tc.runtime, tc.netns, tc.short)
		}
	}
}
