package cni

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"github.com/containernetworking/cni/pkg/skel"
	"github.com/containernetworking/cni/pkg/types"
	types100 "github.com/containernetworking/cni/pkg/types/100"

	"weft/api/workload"
)

func codeOf(err error) uint {
	if e, ok := errors.AsType[*types.Error](err); ok {
		return e.Code
	}
	return 0
}

var configs = map[string]uint{
	`{"cniVersion":"1.0.0","name":"n","type":"weft"}`:             0,
	`{"subnet":"10.32.1.0/24","ipam":{},"example.com/note":true}`: 0,
	"{\r\n\t\"runDir\": \"/run/other\"\r\n}\r\n":                  0,
	`{"Subnet":"10.32.1.0/24"}`:                                   types.ErrUnsupportedField,
	`{"ipam":{"type":"host-local"}}`:                              types.ErrUnsupportedField,
	`{"subnet":["10.32.1.0/24"]}`:                                 types.ErrDecodingFailure,
	`{"subnet":`:                                                  types.ErrDecodingFailure,
	`{"cniVersion":"1.0.0","prevResult":{"ips":7}}`:               types.ErrDecodingFailure,
	`{"cniVersion":"0.4.0","prevResult":{"ips":[null]}}`:          types.ErrDecodingFailure,
	`{"subnet":"10.32.1.1/24"}`:                                   types.ErrInvalidNetworkConfig,
	`{"subnet":"fd00::/64"}`:                                      types.ErrInvalidNetworkConfig,
	`{"subnet":"169.254.0.0/24"}`:                                 types.ErrInvalidNetworkConfig,
	`{"ipam":{"type":""},"dns":null,"capabilities":{"ips":true,"bandwidth":false},"args":{"other":{"a":1}}}`: 0,
	`{"ipam":{"subnet":"10.32.1.0/24"}}`:     types.ErrUnsupportedField,
	`{"dns":{"nameserver":["10.32.0.1"]}}`:   types.ErrUnsupportedField,
	`{"capabilities":{"portMappings":true}}`: types.ErrUnsupportedField,
	`{"runtimeConfig":{"ipRanges":[]}}`:      types.ErrUnsupportedField,
	`{"args":{"cni":{"ip":"10.32.0.1"}}}`:    types.ErrUnsupportedField,
	`{"args":{"weft.allow":"api"}}`:          types.ErrUnsupportedField,
	`{"labels":{"weft.allow":"api"}}`:        types.ErrUnsupportedField,
	`{"weft.alow":"api"}`:                    types.ErrUnsupportedField,
	`{"weft.allow":["api"]}`:                 types.ErrDecodingFailure,
	`{"weft.allow":null}`:                    types.ErrDecodingFailure,
	`{"subnet":"10.32.1.0/24","subnet":""}`:  types.ErrInvalidNetworkConfig,
	`{"runDir":"run"}`:                       types.ErrInvalidNetworkConfig,
}

func TestConfigErrorCodes(t *testing.T) {
	for text, want := range configs {
		if _, err := parseConfig([]byte(text)); codeOf(err) != want || (err == nil) != (want == 0) {
			t.Errorf("%s: %v (code %d), want code %d", text, err, codeOf(err), want)
		}
	}
	if _, err := parseConfig([]byte("{}" + strings.Repeat(" ", maxConfigSize))); codeOf(err) != types.ErrInvalidNetworkConfig {
		t.Errorf("parseConfig of an oversized configuration = %v, want ErrInvalidNetworkConfig", err)
	}
}

func FuzzConfig(f *testing.F) {
	for text := range configs {
		f.Add(text, "IgnoreUnknown=1;IP=10.32.0.1,10.32.0.2;K8S_POD_NAME=a")
	}
	f.Add(`{"cniVersion":"0.4.0","prevResult":{"interfaces":[{"name":"a"}],"ips":[{"address":"10.0.0.1/8"}]}}`, "")

	f.Fuzz(func(t *testing.T, text, args string) {
		c, err := parseConfig([]byte(text))
		if err == nil {
			_, err = c.buildRequest("/run/netns/a", args)
		}
		if err == nil {
			_, err = c.previousResult()
		}
		if err != nil && codeOf(err) == 0 {
			t.Errorf("%v has no code", err)
		}
	})
}

func TestRequest(t *testing.T) {
	const both = `{"runtimeConfig":{"ips":["10.32.0.1"]},"args":{"cni":{"ips":["10.32.0.2"]}}}`
	for _, c := range []struct{ conf, args, want string }{
		{`{}`, "", " []"},
		{`{}`, "K8S_POD_NAME=web;K8S_POD_NAMESPACE=shop;K8S_POD_UID=1;", "web.shop []"},
		{`{}`, "K8S_POD_NAME=web;IP=10.32.0.3,10.33.0.3/24", "web [10.32.0.3 10.33.0.3/24]"},
		{both, "IP=10.32.0.3", " [10.32.0.1]"},
		{`{"args":{"cni":{"ips":["10.32.0.2"]}}}`, "IP=10.32.0.3", " [10.32.0.2]"},
	} {
		conf, err := parseConfig([]byte(c.conf))
		if err != nil {
			t.Fatal(err)
		}
		if req, err := conf.buildRequest("", c.args); err != nil || fmt.Sprint(req.Name, " ", req.IPs) != c.want {
			t.Errorf("request for %s with %s = %+v, %v; want %s", c.conf, c.args, req, err, c.want)
		}
	}

	if _, err := new(config).buildRequest("", "IP"); codeOf(err) != types.ErrInvalidEnvironmentVariables {
		t.Errorf("malformed CNI_ARGS: %v", err)
	}
}

// Podman 4 passes a container's name, which its user chooses, as K8S_POD_NAME.
func TestRequestMarksNamesThatOnlyLookLikePods(t *testing.T) {
	for args, want := range map[string]bool{
		"K8S_POD_NAME=web;K8S_POD_NAMESPACE=shop": false,
		"K8S_POD_NAME=web.shop":                   true,
		"K8S_POD_NAME=web.shop;K8S_POD_UID=1":     true,
	} {
		if req, err := new(config).buildRequest("", args); err != nil || req.Name != "web.shop" || req.NoPod != want {
			t.Errorf("%s: request = %+v (%v), want the name web.shop and NoPod = %t", args, req, err, want)
		}
	}
}

func TestResultExtendsThePreviousOne(t *testing.T) {
	c, err := parseConfig([]byte(`{"cniVersion":"0.4.0","prevResult":{"interfaces":[{"name":"lo"}],
		"ips":[{"version":"4","address":"127.0.0.1/8","interface":0}]}}`))
	if err != nil {
		t.Fatal(err)
	}
	result, err := c.previousResult()
	if err != nil {
		t.Fatal(err)
	}

	addAttachment(result, &skel.CmdArgs{ContainerID: "c", IfName: "eth0", Netns: "/ns"}, workload.Attachment{
		Addresses:    []netip.Prefix{netip.MustParsePrefix("10.32.0.5/12")},
		Gateway:      netip.MustParseAddr("169.254.53.1"),
		DefaultRoute: true,
	})
	routes, _ := json.Marshal(result.Routes)
	if len(result.IPs) != 2 {
		t.Fatalf("addresses = %+v, want 2", result.IPs)
	}
	for i, want := range []string{"lo", "eth0"} {
		if got := result.Interfaces[*result.IPs[i].Interface].Name; got != want {
			t.Errorf("address %d is on %s, want %s", i, got, want)
		}
	}
	const wantRoutes = `[{"dst":"10.32.0.0/12","gw":"169.254.53.1"},{"dst":"0.0.0.0/0","gw":"169.254.53.1"}]`
	if string(routes) != wantRoutes {
		t.Errorf("routes = %s, want %s", routes, wantRoutes)
	}
}

// The mesh's DNS server is reported only if there is one, and if no earlier plugin has named its own.
func TestResultKeepsEarlierDNS(t *testing.T) {
	server := netip.MustParseAddr("169.254.53.1")
	earlier := types.DNS{Nameservers: []string{"192.0.2.53"}}
	for _, c := range []struct {
		before types.DNS
		server netip.Addr
		want   types.DNS
	}{
		{types.DNS{}, server, types.DNS{Nameservers: []string{"169.254.53.1"}, Search: []string{"weft.local"}}},
		{types.DNS{}, netip.Addr{}, types.DNS{}},
		{earlier, server, earlier},
	} {
		result := &types100.Result{DNS: c.before}
		addAttachment(result, &skel.CmdArgs{}, workload.Attachment{DNS: c.server, Domain: "weft.local"})
		if !reflect.DeepEqual(result.DNS, c.want) {
			t.Errorf("after %+v, with the server %v: DNS is %+v, want %+v", c.before, c.server, result.DNS, c.want)
		}
	}
}

func write(t *testing.T, path, text string) {
	t.Helper()
	if err := replaceFile(path, []byte(text), permissions{0o755, -1, -1}); err != nil {
		t.Fatal(err)
	}
}

// portmapFor returns a script that answers VERSION.
func portmapFor(versions string) string {
	return `#!/bin/sh` + "\n" + `echo '{"cniVersion":"1.0.0","supportedVersions":[` + versions + `]}'`
}

func newSite(t *testing.T) (Installation, Site) {
	dir := t.TempDir()
	in := Installation{BinDir: dir + "/bin", ConfDir: dir + "/net.d", RunDir: dir}
	write(t, dir+"/program", "weft")
	return in, Site{
		BinDir:   in.BinDir,
		ConfDirs: []string{in.ConfDir},
		Program:  dir + "/program",
		RunDir:   dir,
		Range:    netip.MustParsePrefix("10.32.0.0/12"),
		Node:     true,
	}
}

func TestInstallOffersWhatPortmapSupports(t *testing.T) {
	for portmap, want := range map[string]string{
		"":                                    "1.0.0 [0.4.0 1.0.0 1.1.0] 1 plugins, 1 warnings",
		portmapFor(`"0.3.1"`):                 "1.0.0 [0.4.0 1.0.0 1.1.0] 1 plugins, 1 warnings",
		portmapFor(`"0.3.1","0.4.0"`):         "0.4.0 [0.4.0] 2 plugins, 0 warnings",
		portmapFor(`"0.4.0","1.0.0"`):         "1.0.0 [0.4.0 1.0.0] 2 plugins, 0 warnings",
		portmapFor(`"0.4.0","1.0.0","1.1.0"`): "1.0.0 [0.4.0 1.0.0 1.1.0] 2 plugins, 0 warnings",
		"#!/missing/loader":                   "1.0.0 [1.0.0] 2 plugins, 0 warnings",
	} {
		in, site := newSite(t)
		if portmap != "" {
			write(t, in.BinDir+"/portmap", portmap)
		}

		warnings, err := in.Install(t.Context(), site.Program)
		l, lerr := readList(in.ConfPath())
		got := fmt.Sprintf("%s %v %d plugins, %d warnings", l.Version, l.Versions, len(l.Plugins), len(warnings))
		if err := errors.Join(err, lerr); err != nil || got != want {
			t.Errorf("%q: %s, %v; want %s", portmap, got, err, want)
		}
	}
}

func TestInstallIsIdempotent(t *testing.T) {
	in, site := newSite(t)
	var files []os.FileInfo
	for range 2 {
		if _, err := in.Install(t.Context(), site.Program); err != nil {
			t.Fatal(err)
		}
		info, err := os.Stat(in.ConfPath())
		if err != nil {
			t.Fatal(err)
		}
		files = append(files, info)
	}
	if !os.SameFile(files[0], files[1]) {
		t.Error("an unchanged configuration was replaced, which makes runtimes reload it")
	}

	if err := errors.Join(in.Uninstall(), in.Uninstall()); err != nil {
		t.Fatal(err)
	}

	in.Subnet = "10.32.0.1/24"
	if _, err := in.Install(t.Context(), site.Program); err == nil {
		t.Error("an invalid subnet was accepted")
	}
	if left, _ := filepath.Glob(in.RunDir + "/*/*"); len(left) > 0 || site.InUse() {
		t.Errorf("a failed Install left the files %v or the site in use", left)
	}
}

func TestExamine(t *testing.T) {
	list := func(plugins string) func(Installation, *Site) {
		return func(in Installation, _ *Site) {
			write(t, in.ConfPath(), `{"cniVersion":"1.0.0","name":"weft","plugins":[`+plugins+`]}`)
		}
	}

	for want, change := range map[string]func(Installation, *Site){
		"in order":                  func(Installation, *Site) {},
		"not in node mode":          func(_ Installation, s *Site) { s.Node = false },
		"another build":             func(_ Installation, s *Site) { write(t, s.Program, "newer") },
		"looks for the router":      func(_ Installation, s *Site) { s.RunDir = s.BinDir },
		"outside the mesh's range":  func(_ Installation, s *Site) { s.Range = netip.MustParsePrefix("10.9.0.0/16") },
		"sorts first":               func(in Installation, _ *Site) { write(t, in.ConfDir+"/05-other.conf", "{}") },
		`"weft" is not in`:          func(in Installation, _ *Site) { os.Remove(in.BinPath()) },
		`"portmap" is not in`:       func(in Installation, _ *Site) { os.Remove(in.BinDir + "/portmap") },
		"no network configuration":  func(in Installation, _ *Site) { os.Remove(in.ConfPath()) },
		`not support version "1.1.`: func(in Installation, _ *Site) { write(t, in.BinDir+"/portmap", portmapFor(`"1.0.0"`)) },
		"invalid JSON":              list(`{"type":"weft"},`),
		`unsupported field "subnt"`: list(`{"type":"weft","subnt":""}`),
	} {
		in, site := newSite(t)
		in.Subnet = "10.32.1.0/24"
		write(t, in.BinDir+"/portmap", portmapFor(`"1.0.0","1.1.0"`))
		write(t, in.ConfDir+"/99-other.conf", `{"type":"bridge"}`)
		if found := Examine(t.Context(), site); len(found) > 0 {
			t.Errorf("before the installation: %+v", found)
		}

		if _, err := in.Install(t.Context(), site.Program); err != nil {
			t.Fatal(err)
		}
		change(in, &site)
		found := Examine(t.Context(), site)
		if len(found) != 1 || !strings.Contains(found[0].Text, want) || found[0].OK != (want == "in order") {
			t.Errorf("want %q, got %+v", want, found)
		}
	}
}
