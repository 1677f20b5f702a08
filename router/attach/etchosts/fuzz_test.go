package etchosts

import (
	"net/netip"
	"slices"
	"strings"
	"testing"
)

// Rewriting a hosts file is idempotent and loses no foreign line, and all original lines are restored in the end.
func FuzzHostsFile(f *testing.F) {
	f.Add("127.0.0.1\tlocalhost\n172.17.0.2\tweb\n# a comment\n", "web")
	f.Add("10.32.0.1\tweb # weft", "web")
	f.Add("10.1.1.1 db # weft\n10.1.1.1 web # weft\n", "web")
	f.Add(disabledPrefix+disabledPrefix+"10.32.0.1\tweb", "web")
	f.Add("10.1.1.1\tdb # backend of web\n# the web server\n10.1.1.2\twebmail#\n", "web")

	f.Fuzz(func(t *testing.T, old, hostname string) {
		// Docker does not allow such a hostname.
		if hostname == "" || strings.ContainsAny(hostname, " \t\r\n\v\f\u0085\u00a0#") || len(strings.Fields(hostname)) != 1 {
			return
		}
		// Such lines are weft's own.
		if strings.Contains(old, addHostMark) {
			return
		}

		addrs := []netip.Addr{netip.MustParseAddr("10.32.0.1")}
		once := withMeshEntries(old, hostname, "", addrs)
		if twice := withMeshEntries(once, hostname, "", addrs); twice != once {
			t.Errorf("withMeshEntries is not idempotent: %q became %q, then %q", old, once, twice)
		}
		if back := withMeshEntries(once, hostname, "", nil); !strings.Contains(old, "\t"+hostname+" "+ownMark) && !strings.Contains(old, disabledPrefix) && back != old {
			t.Errorf("%q changed to %q in a round trip", old, back)
		}

		for line := range strings.Lines(old) {
			entry, _, _ := strings.Cut(line, "#")
			names := append(strings.Fields(entry), "")[1:]
			if !slices.Contains(names, hostname) && !strings.HasPrefix(line, disabledPrefix) && !strings.Contains(once, line) {
				t.Errorf("the line %q was lost", line)
			}
		}
	})
}
