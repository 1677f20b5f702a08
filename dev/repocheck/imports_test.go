package repocheck

import (
	"bytes"
	"encoding/json"
	"errors"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// subsystems lists the folders that do not import each other.
var subsystems = []string{"mesh", "ipam", "dns", "host", "peer", "docker"}

// features is the graph that ARCHITECTURE.md draws, from the top down. A feature imports only those on lower lines. A
// name includes the packages below it, unless they have a line of their own.
var features = [][]string{
	{"membership", "plan"},
	{"diagnostics", "dnsapi", "events"},
	{"inventory"},
	{"access"},
	{"expose"},
	{"names"},
	{"ipv6", "wgclients"},
	{"attach"},
	{"addrspace", "copies", "subnetroutes"},
	{"networks"},
	{"tunnel", "multicast"},
	{"replicated", "meshquery"},
	{"core", "payload", "statefile", "accessrule", "webui", "names/dnsrewrite"},
}

// featureOf returns the feature to which a package below router belongs, and its line. The name is empty for any other
// package.
func featureOf(name string) (feature string, line int) {
	for i, onLine := range features {
		for _, f := range onLine {
			if within(name, "router/"+f) && len(f) > len(feature) {
				feature, line = f, i
			}
		}
	}
	return feature, line
}

// pure lists the packages that only compute, and therefore import nothing in impure.
var pure = []string{
	"ipam",
	"mesh/oplog",
	"api/doctor",
	"router/attach/endpoints",
	"router/accessrule",
	"dns/directory",
	"router/plan",
	"platform/kube/netpol",
}

// impure lists the packages through which code reaches files, the network, the kernel or the log.
var impure = []string{"context", "log", "log/slog", "net", "net/http", "os", "os/exec", "syscall", "golang.org/x/sys/unix"}

// layers lists the module's top-level folders of Go code, from the lowest layer to the highest. A folder imports only
// those of lower layers.
var layers = [][]string{
	{"internal"},
	{"peer", "ipam", "dns", "host", "docker"},
	{"mesh"},
	{"api"},
	{"router", "platform"},
	{"cmd", "dev"},
	{"integration"},
}

// layerOf returns the index of a package's layer, or -1 for a package of another module.
func layerOf(name string) int {
	return slices.IndexFunc(layers, func(folders []string) bool { return within(name, folders...) })
}

func topFolder(name string) string {
	folder, _, _ := strings.Cut(name, "/")
	return folder
}

// stubs simulates other hosts, so it may use the libraries that the product confines to one package.
const stubs = "dev/bench/scale/stubs"

// importers lists the only packages that may import each dependency, given as an import path prefix. Test files
// are exempt, because they check behaviour from outside.
var importers = map[string][]string{
	"github.com/hashicorp/memberlist":     {"mesh"},
	"github.com/flynn/noise":              {"internal/x25519", "mesh/session", "peer/userspace"},
	"golang.zx2c4.com/wireguard":          {"peer/wireguard", "peer/userspace"}, // and wgctrl below it
	"filippo.io/edwards25519":             {"peer"},
	"github.com/huin/goupnp":              {"router/tunnel/portmap"},
	"github.com/jackpal/go-nat-pmp":       {"router/tunnel/portmap"},
	"github.com/containernetworking/cni":  {"platform/cni"},
	"github.com/pires/go-proxyproto":      {"router/expose/forwarder"},
	"github.com/miekg/dns":                {"dns", "dev/bench/scale"},
	"github.com/moby/moby":                {"docker"},
	"github.com/vishvananda":              {"host", "host/internal/foreign", "host/internal/nft", "host/internal/rtnl", "host/netns", "host/underlay", "internal/netlab"}, // tests do not build their hosts with the code under test
	"github.com/cilium/ebpf":              {"host/internal/flowcache"},
	"github.com/google/nftables":          {"host", "host/internal/foreign", "host/internal/nft", "host/internal/hold", "internal/netlab"},
	"github.com/prometheus/client_golang": {"api"},
	"github.com/prometheus/procfs":        {"peer/wireguard", "router/attach"},
	"go.etcd.io/bbolt":                    {"router/statefile/statedb", "dev/bench/churn"},
	"github.com/skip2/go-qrcode":          {"cmd/weft"},
	"github.com/spf13/cobra":              {"cmd/weft", "cmd/weft/internal/typo"},
	"github.com/chromedp":                 {"dev/browser"},
	"github.com/coreos/go-systemd":        {"cmd/weft"},
	"k8s.io":                              {"cmd/weft-kube"},
	"os/signal":                           {"cmd/weft", "cmd/weft-kube"},
	"os/exec":                             {"docker", "peer/wireguard", "router/expose", "router/expose/forwarder", "cmd/weft", "platform/netavark", "cmd/weft-kube", "internal/netlab", "dev/kernellab", "dev/bench/dns", "dev/verify"}, // systemctl, resolvectl, the device process, the background router, Podman, test hosts and machines, servers to compare with, test stages
}

type pkg struct {
	ImportPath, Dir, Name string
	GoFiles, Imports      []string
	Export                string // the compiled package, with the flag -export
}

// ownPackages caches the result of packages. The tests of this package run one at a time.
var ownPackages []pkg

// packages lists this module's packages. The caller must not change the result.
func packages(t *testing.T) []pkg {
	t.Helper()
	if ownPackages == nil {
		ownPackages = listPackages(t, "weft/...")
	}
	return ownPackages
}

// listPackages runs `go list` with the given flags and patterns.
func listPackages(t *testing.T, args ...string) []pkg {
	t.Helper()
	// For all fields, Go would hash every file that the packages depend on, to report whether they are stale.
	args = append([]string{"list", "-json=ImportPath,Dir,Name,GoFiles,Imports,Export"}, args...)
	cmd := exec.CommandContext(t.Context(), "go", args...)
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("go list: %v\n%s", err, stderr.String())
	}

	var pkgs []pkg
	for d := json.NewDecoder(bytes.NewReader(out)); ; {
		var p pkg
		if err := d.Decode(&p); errors.Is(err, io.EOF) {
			return pkgs
		} else if err != nil {
			t.Fatal(err)
		}
		pkgs = append(pkgs, p)
	}
}

// within reports whether a package is one of the roots, or lies below one.
func within(name string, roots ...string) bool {
	return slices.ContainsFunc(roots, func(root string) bool { return name == root || strings.HasPrefix(name, root+"/") })
}

// brokenRule returns the rule of ARCHITECTURE.md that forbids an import, or "" if there is none. The names of this
// module's packages have no "weft/" prefix.
func brokenRule(importer, imported string) string {
	if slices.Contains(pure, importer) && slices.Contains(impure, imported) {
		return "the package is pure"
	}

	// Package mesh needs package peer for identities.
	if within(importer, "mesh") && imported == "peer" {
		return ""
	}
	if topFolder(importer) != topFolder(imported) && within(importer, subsystems...) && within(imported, subsystems...) {
		return "the subsystems are independent"
	}

	from, fromLine := featureOf(importer)
	to, toLine := featureOf(imported)
	if from != "" && to != "" && from != to && toLine <= fromLine {
		return "a feature imports only those on lower lines"
	}

	if topFolder(importer) != topFolder(imported) && layerOf(imported) >= layerOf(importer) {
		return "a folder imports only those of lower layers"
	}
	return ""
}

func TestBrokenRule(t *testing.T) {
	for _, c := range []struct {
		importer, imported string
		forbidden          bool
	}{
		{"ipam", "os", true},
		{"ipam", "net/netip", false},
		{"dns", "host", true},
		{"host/internal/nft", "peer/userspace", true},
		{"host", "host/internal/nft", false},
		{"mesh/oplog", "peer", false},
		{"mesh", "peer/wireguard", true},
		{"peer", "mesh", true},
		{"docker/plugin", "router/attach", true},
		{"router/attach", "router/addrspace", false},
		{"router/addrspace", "router/attach", true},
		{"router/copies", "router/addrspace", true},
		{"router/core", "router/networks", true},
		{"router/names/vip", "router/names", false},
		{"router/wgclients", "router/names/dnsrewrite", false},
		{"router/wgclients", "router/names/vip", true},
		{"router/attach", "api/report", false},
		{"router", "router/addrspace", false},
		{"internal/wait", "api", true},
		{"api/report", "router/names", true},
		{"platform/cni", "router/attach", true},
		{"router", "platform/kube", true},
		{"cmd/weft", "dev/testenv", true},
		{"internal/netlab", "host/internal/nft", true},
		{"internal/fdstore", "internal/atomicfile", false},
		{"platform/cni", "api", false},
		{"router", "dev/simnet", true},
		{"integration", "dev/testenv", false},
	} {
		if rule := brokenRule(c.importer, c.imported); (rule != "") != c.forbidden {
			t.Errorf("%s imports %s: got rule %q, want forbidden=%v", c.importer, c.imported, rule, c.forbidden)
		}
	}
}

// Test files are exempt, because they connect packages as the router does.
func TestImportRules(t *testing.T) {
	var names []string
	for _, p := range packages(t) {
		name := strings.TrimPrefix(p.ImportPath, "weft/")
		names = append(names, name)
		if layerOf(name) < 0 {
			t.Errorf("layers lacks the folder of %s", name)
		}
		if feature, _ := featureOf(name); feature == "" && strings.HasPrefix(name, "router/") {
			t.Errorf("features lacks the folder of %s", name)
		}
		for _, i := range p.Imports {
			if rule := brokenRule(name, strings.TrimPrefix(i, "weft/")); rule != "" {
				t.Errorf("%s must not import %s: %s", name, i, rule)
			}
		}
	}

	named := slices.Concat(subsystems, pure)
	for _, feature := range slices.Concat(features...) {
		named = append(named, "router/"+feature)
	}
	for _, name := range named {
		if !slices.Contains(names, name) {
			t.Errorf("a rule names %s, which does not exist", name)
		}
	}
}

func TestArchitectureDrawsTheFeatures(t *testing.T) {
	page, err := os.ReadFile("../../ARCHITECTURE.md")
	if err != nil {
		t.Fatal(err)
	}

	// Each line of the picture may end in a description.
	var picture strings.Builder
	for _, line := range features {
		picture.WriteString(`\n` + strings.Join(line, "  ") + `(   .*)?`)
	}
	if !regexp.MustCompile(picture.String() + "\n```").Match(page) {
		t.Errorf("ARCHITECTURE.md does not draw these lines: %v", features)
	}
}

func TestDependenciesAreConfined(t *testing.T) {
	used := map[string]bool{}
	for _, p := range packages(t) {
		name := strings.TrimPrefix(p.ImportPath, "weft/")
		for _, i := range p.Imports {
			for dep, who := range importers {
				if i != dep && !strings.HasPrefix(i, dep+"/") {
					continue
				}
				used[dep] = true
				if !slices.Contains(who, name) && name != stubs {
					t.Errorf("%s imports %s, which only %v may import", name, i, who)
				}
			}
		}
	}

	for dep := range importers {
		if !used[dep] {
			t.Errorf("no package imports %s: remove its line", dep)
		}
	}
}

// httpUsers are the packages that may run HTTP servers and clients.
var httpUsers = []string{
	"api",
	"cmd/weft",
	"cmd/weft/internal/demo",    // has a tiny responder
	"cmd/weft-kube",             // serves a readiness probe
	"docker",                    // has a client
	"docker/internal/httpserve", // runs the two servers below
	"docker/plugin",             // serves Docker
	"docker/proxy",              // serves Docker's clients
	"platform/cni",              // queries containerd for its directories
	"router/tunnel/portmap",     // queries NAT gateways
	"router/names/healthcheck",  // probes servers
	"router/names/catalog",      // speaks Consul's API
}

// Other packages take only the names of statuses from net/http.
func TestHTTPImportsAreConfined(t *testing.T) {
	for _, p := range packages(t) {
		name := strings.TrimPrefix(p.ImportPath, "weft/")
		if !slices.Contains(p.Imports, "net/http") || slices.Contains(httpUsers, name) {
			continue
		}

		for _, file := range p.GoFiles {
			src, err := parser.ParseFile(token.NewFileSet(), filepath.Join(p.Dir, file), nil, 0)
			if err != nil {
				t.Fatal(err)
			}
			for node := range ast.Preorder(src) {
				switch n := node.(type) {
				case *ast.ImportSpec:
					if n.Name != nil && n.Path.Value == `"net/http"` {
						t.Errorf("%s/%s renames net/http, which hides its uses from this test", name, file)
					}
				case *ast.SelectorExpr:
					if types.ExprString(n.X) == "http" && !strings.HasPrefix(n.Sel.Name, "Status") {
						t.Errorf("%s/%s uses http.%s, which is confined to %v", name, file, n.Sel, httpUsers)
					}
				}
			}
		}
	}
}

func TestEveryPackageHasDocComment(t *testing.T) {
	for _, p := range packages(t) {
		doc := ""
		for _, f := range p.GoFiles {
			src, err := parser.ParseFile(token.NewFileSet(), filepath.Join(p.Dir, f), nil, parser.PackageClauseOnly|parser.ParseComments)
			if err != nil {
				t.Fatal(err)
			}
			if src.Doc != nil {
				doc += src.Doc.Text()
			}
		}

		if len(p.GoFiles) > 0 && len(doc) < 60 {
			t.Errorf("%s has no package comment that describes it", p.ImportPath)
		}
	}
}
