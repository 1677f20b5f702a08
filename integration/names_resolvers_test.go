package integration

import (
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"weft/internal/netlab"
)

// resolveC prints all addresses that its C library resolves for the first argument. With a second argument, it
// requests IPv6 addresses.
const resolveC = `
#include <arpa/inet.h>
#include <netdb.h>
#include <stdio.h>
#include <string.h>
int main(int argc, char **argv) {
	struct addrinfo hints, *all, *a;
	char text[64];
	memset(&hints, 0, sizeof hints);
	hints.ai_socktype = SOCK_STREAM;
	if (argc > 2) hints.ai_family = AF_INET6;
	int err = getaddrinfo(argv[1], 0, &hints, &all);
	if (err) { fprintf(stderr, "%s\n", gai_strerror(err)); return 1; }
	for (a = all; a; a = a->ai_next)
		if (a->ai_family == AF_INET)
			puts(inet_ntop(AF_INET, &((struct sockaddr_in *)a->ai_addr)->sin_addr, text, sizeof text));
		else
			puts(inet_ntop(AF_INET6, &((struct sockaddr_in6 *)a->ai_addr)->sin6_addr, text, sizeof text));
	return 0;
}`

// TestCommonResolvers queries the DNS server with common resolver libraries and tools. It covers single-label names
// with a search domain, full names, AAAA queries sent first, answers that need TCP, aliases and IPv6-only names. A
// missing address family and a missing name must each get an explicit answer rather than a timeout.
func TestCommonResolvers(t *testing.T) {
	netlab.Require(t, "root", "busybox", "dig", "kdig", "drill", "python3", "gcc", "musl-gcc")
	dir := t.TempDir()
	source := filepath.Join(dir, "resolve.c")
	if err := os.WriteFile(source, []byte(resolveC), 0o644); err != nil {
		t.Fatal(err)
	}
	lab := newLab(t)
	hs := newHosts(t, lab, netlab.HostOptions{}, "host1")
	for _, cc := range []string{"gcc", "musl-gcc"} {
		if out, stderr, err := hs[0].Run(cc, "-o", filepath.Join(dir, cc), source); err != nil {
			t.Fatalf("%s: %v\n%s%s", cc, err, out, stderr)
		}
	}

	do(t, hs[0], "launch")
	do(t, hs[0], "prime")
	w := attachWorkload(t, hs[0], "web")
	var many []string
	for i := range 200 {
		many = append(many, fmt.Sprintf("10.33.0.%d", i+1))
	}
	do(t, hs[0], append(append([]string{"dns-add"}, many...), "-h", "many.weft.local")...)
	do(t, hs[0], "dns-add", "--cname", "web", "-h", "www.weft.local")

	do(t, hs[0], "dns-add", "fd00::6", "-h", "six.weft.local")

	const viaPython = `import socket,sys
family = socket.AF_INET6 if len(sys.argv) > 2 else 0
for a in sorted({x[4][0] for x in socket.getaddrinfo(sys.argv[1], None, family, proto=socket.IPPROTO_TCP)}): print(a)`
	at := "@169.254.53.1"
	clients := []struct {
		name     string
		cmd      []string // followed by the name and, optionally, AAAA
		searches bool
		some     bool // returns only what fits into one datagram
		// These are the client's messages for NXDOMAIN and for a name without addresses of the family. nothing is
		// empty if the client does not distinguish the two.
		unknown, nothing string
	}{
		{"glibc", []string{filepath.Join(dir, "gcc")}, true, false, "Name or service not known", "No address associated with hostname"},
		{"musl", []string{filepath.Join(dir, "musl-gcc")}, true, true, "Name does not resolve", ""},
		{"python", []string{"python3", "-c", viaPython}, true, false, "Name or service not known", "No address associated with hostname"},
		{"go", []string{"env", probeVar + "=lookup", os.Args[0]}, true, false, "no such host", ""},
		{"dig", []string{"dig", "+short", "+search", at}, true, false, "status: NXDOMAIN", "status: NOERROR"},
		{"dig over tcp", []string{"dig", "+short", "+tcp", at}, false, false, "status: NXDOMAIN", "status: NOERROR"},
		{"kdig", []string{"kdig", "+short", at}, false, false, "status: NXDOMAIN", "status: NOERROR"},
		{"drill", []string{"drill", "-Q", at}, false, true, "rcode: NXDOMAIN", "rcode: NOERROR"},
		{"drill over tcp", []string{"drill", "-t", "-Q", at}, false, false, "rcode: NXDOMAIN", "rcode: NOERROR"},
	}
	slices.Sort(many)
	for _, client := range clients {
		t.Run(client.name, func(t *testing.T) {
			ask := func(question ...string) ([]string, error) {
				out, stderr, err := w.Run(append(slices.Clone(client.cmd), question...)...)
				if err != nil {
					return nil, fmt.Errorf("%w: %s%s", err, out, stderr)
				}
				var got []string
				for f := range strings.FieldsSeq(out) {
					if _, err := netip.ParseAddr(f); err == nil {
						got = append(got, f)
					}
				}
				slices.Sort(got)
				return slices.Compact(got), nil
			}

			names := []string{"web.weft.local", "WEB.weft.LOCAL", "www.weft.local"}
			if client.searches {
				names = append(names, "web", "www")
			}
			for _, name := range names {
				if got, err := ask(name); err != nil || !slices.Equal(got, []string{w.addr}) {
					t.Errorf("%s resolves to %v, %v; want %s", name, got, err, w.addr)
				}
			}
			got, err := ask("many.weft.local")
			if err != nil || (!client.some && !slices.Equal(got, many)) || len(got) < 20 {
				t.Errorf("a name with 200 addresses resolves to %d, %v; want all, or at least 20 where truncated",
					len(got), err)
			}
			if got, err := ask("six.weft.local", "AAAA"); err != nil || !slices.Equal(got, []string{"fd00::6"}) {
				t.Errorf("an IPv6 address: %v, %v", got, err)
			}

			// Use the full output, because the short form omits the response code.
			long := slices.DeleteFunc(slices.Clone(client.cmd), func(arg string) bool { return arg == "+short" || arg == "-Q" })
			for _, none := range []struct{ name, family, want string }{
				{"nosuch.weft.local", "", client.unknown}, {"web.weft.local", "AAAA", client.nothing},
			} {
				out, stderr, _ := w.Run(append(slices.Clone(long), strings.Fields(none.name+" "+none.family)...)...)
				if !strings.Contains(out+stderr, none.want) {
					t.Errorf("%s %s: no %q:\n%s%s", none.name, none.family, none.want, out, stderr)
				}
				if got, _ := ask(strings.Fields(none.name + " " + none.family)...); none.want != "" && len(got) > 0 {
					t.Errorf("%s %s resolves to %v, want nothing", none.name, none.family, got)
				}
			}
		})
	}
}
