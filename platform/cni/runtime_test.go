package cni

import (
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"slices"
	"strings"
	"testing"
)

func protoField(number byte, value []byte) []byte {
	return append(binary.AppendUvarint([]byte{number<<3 | 2}, uint64(len(value))), value...)
}

var debianStatus = slices.Concat(protoField(1, []byte("conditions")), []byte{9 << 3, 1}, protoField(2, slices.Concat(
	protoField(1, []byte("cniconfig")),
	protoField(2, []byte(`{"PluginDirs":["/usr/lib/cni"],"PluginConfDir":"/etc/cni/net.d/"}`)))))

// fakeRuntime answers every gRPC call with a status code and a message.
func fakeRuntime(t *testing.T, code string, message []byte) (socket string) {
	socket = t.TempDir() + "/s"
	l, err := net.Listen("unix", socket)
	if err != nil {
		t.Fatal(err)
	}

	server := &http.Server{
		Protocols: new(http.Protocols),
		Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set(http.TrailerPrefix+"Grpc-Status", code)
			w.Write(append(binary.BigEndian.AppendUint32([]byte{0}, uint32(len(message))), message...))
		}),
	}
	server.Protocols.SetUnencryptedHTTP2(true)
	go server.Serve(l)
	t.Cleanup(func() { server.Close() })
	return socket
}

func TestFindRuntime(t *testing.T) {
	r, err := findRuntime(t.Context(), []string{"/missing", fakeRuntime(t, "12", nil), fakeRuntime(t, "0", debianStatus)})
	if err != nil {
		t.Fatal(err)
	}
	for given, want := range map[[2]string]string{
		{}:                      "/usr/lib/cni /etc/cni/net.d",
		{"/bin", ""}:            "/bin /etc/cni/net.d",
		{"", "/opt/cni/config"}: "/opt/cni/bin /opt/cni/config",
	} {
		if bin, conf := r.Dirs(given[0], given[1]); bin+" "+conf != want {
			t.Errorf("Dirs(%q) = %s %s, want %s", given, bin, conf, want)
		}
	}

	if _, err := findRuntime(t.Context(), []string{fakeRuntime(t, "2", nil)}); err == nil {
		t.Error("a runtime that is not ready counts as absent, which would install into the wrong directories")
	}
}

func TestParseStatusSurvivesCorruption(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 0))
	for range 5000 {
		b := slices.Clone(debianStatus[:1+rng.IntN(len(debianStatus))])
		b[rng.IntN(len(b))] = byte(rng.Uint32())
		if r := parseStatus(b); r.ConfDir != "" && len(r.BinDirs) == 0 {
			t.Fatalf("parseStatus(%q) = %+v, want plugin directories with any configuration directory", b, r)
		}
	}
}

func TestExamineAgainstRuntime(t *testing.T) {
	for want, change := range map[string]func(Installation, *Site){
		"in order": func(Installation, *Site) {},
		"where containerd looks for it": func(in Installation, s *Site) {
			s.Runtime.BinDirs = []string{in.RunDir}
			write(t, in.RunDir+"/loopback", "")
			write(t, in.RunDir+"/portmap", "")
		},
		"no configuration for weft": func(in Installation, s *Site) { s.Runtime.ConfDir = in.RunDir },
		`"loopback" is not in`:      func(in Installation, _ *Site) { os.Remove(in.BinDir + "/loopback") },
		"host ports do not work":    func(in Installation, _ *Site) { os.Remove(in.BinDir + "/portmap") },
	} {
		in, site := newSite(t)
		in.NoPortmap, site.DaemonSet = true, true
		site.Runtime = Runtime{BinDirs: []string{in.BinDir}, ConfDir: in.ConfDir, NeedsLoopback: true}
		write(t, in.BinDir+"/loopback", "")
		write(t, in.BinDir+"/portmap", "")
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

func TestInstallKeepsChainedPlugins(t *testing.T) {
	in, site := newSite(t)
	write(t, in.BinDir+"/portmap", portmapFor(`"0.4.0","1.0.0","1.1.0"`))
	write(t, in.BinDir+"/bandwidth", portmapFor(`"0.4.0","1.0.0"`))
	write(t, in.ConfPath(), `{"name":"weft","disableGC":true,"plugins":[{"type":"first"},
		{"type":"weft","runDir":"/old","subnet":"10.32.1.0/24","weft.allow":"api","capabilities":{"aliases":true}},
		{"type":"bandwidth","rate":1},{"type":"portmap","snat":false}]}`)

	warnings, err := in.Install(t.Context(), site.Program)
	content, _ := os.ReadFile(in.ConfPath())
	want := fmt.Sprintf(`{"cniVersion":"1.0.0","cniVersions":["0.4.0","1.0.0"],"name":"weft","plugins":[{"type":"first"},`+
		`{"capabilities":{"aliases":true,"ips":true,"mac":true},"runDir":%q,"type":"weft",`+
		`"weft.allow":"api"},{"type":"bandwidth","rate":1},`+
		`{"type":"portmap","snat":false}],"disableGC":true}`, in.RunDir)
	if got := strings.Join(strings.Fields(string(content)), ""); err != nil || got != want {
		t.Errorf("got %s, want %s: %v", got, want, err)
	}
	if len(warnings) != 2 || !strings.Contains(warnings[0], "instead of 10.32.1.0/24") ||
		!strings.Contains(warnings[1], "/first does not exist") {
		t.Errorf("the warnings are %q", warnings)
	}
}
