package cni

import (
	"errors"
	"os"
	"strings"
	"syscall"
	"testing"
)

// listWith returns a configuration list whose only entry is weft's, with further fields.
func listWith(fields string) string {
	return `{"cniVersion":"1.0.0","name":"weft","plugins":[{"type":"weft",` + fields + `}]}`
}

// install installs the plugin, and returns the configuration and the warnings.
func install(t *testing.T, in Installation, site Site) (text, warnings string) {
	t.Helper()
	all, err := in.Install(t.Context(), site.Program)
	if err != nil {
		t.Fatal(err)
	}
	data, err := os.ReadFile(in.ConfPath())
	if err != nil {
		t.Fatal(err)
	}
	return string(data), strings.Join(all, "\n")
}

// advised returns what doctor advises.
func advised(t *testing.T, site Site) (try string) {
	for _, r := range Examine(t.Context(), site) {
		try += r.Try
	}
	return try
}

func TestInstallKeepsSettings(t *testing.T) {
	kept := []string{
		`"weft.allow":"api:5432"`,
		`"dns":{"search":["example.test"]}`,
		`"capabilities":{"io.kubernetes.cri.pod-annotations":true,"ips":false,"mac":true}`,
		`"args":{"cni":{"labels":[{"key":"weft.balance","value":"db"}]}}`,
	}
	in, site := newSite(t)
	in.Subnet, in.NoPortmap = "10.32.2.0/24", true
	write(t, in.ConfPath(), listWith(`"subnet":"typo",`+strings.Join(kept, ",")))

	text, warnings := install(t, in, site)
	for _, want := range append(kept, `"subnet":"10.32.2.0/24"`) {
		if !strings.Contains(strings.Join(strings.Fields(text), ""), want) || warnings != "" {
			t.Errorf("want %s and no warning, got %s%s", want, text, warnings)
		}
	}
}

func TestInstallKeepsNameAndPermissions(t *testing.T) {
	in, site := newSite(t)
	in.NoPortmap = true
	write(t, in.ConfPath(), `{"cniVersion":"0.4.0","name":"mesh","plugins":[{"type":"weft"}]}`)
	// Only root can give the file to another group.
	group := os.Getgid()
	if os.Geteuid() == 0 {
		group++
	}
	if err := errors.Join(os.Chmod(in.ConfPath(), 0o640), os.Chown(in.ConfPath(), -1, group)); err != nil {
		t.Fatal(err)
	}

	text, warnings := install(t, in, site)
	if !strings.Contains(text, `"name": "mesh"`) || !strings.Contains(warnings, `from "0.4.0" to "1.0.0"`) {
		t.Errorf("want the name mesh and a warning about the version, got %s%s", text, warnings)
	}
	info, err := os.Stat(in.ConfPath())
	if err != nil {
		t.Fatal(err)
	}
	if gid := int(info.Sys().(*syscall.Stat_t).Gid); info.Mode() != 0o640 || gid != group {
		t.Errorf("the file has mode %o and group %d, want 640 and %d", info.Mode(), gid, group)
	}
}

func TestInstallLeavesInvalidFile(t *testing.T) {
	valid := listWith(`"weft.allow":"api"`)
	for name, text := range map[string]string{
		"unknown field":    listWith(`"weft.allow":"api","dsn":{}`),
		"stray comma":      listWith(`"weft.allow":"api",`),
		"only DNS":         listWith(`"dns":{"search":["example.test"]},`),
		"misspelled label": listWith(`"Weft_allow":"api"`),
		"repeated label":   listWith(`"weft.allow":"api","weft.allow":"*"`),
		"subnet":           listWith(`"subnet":"10.32.1.1/24"`),
		"capability":       listWith(`"capabilities":{"aliases":"true"}`),
		"second entry":     listWith(`"dns":{}},{"type":"weft","weft.balance":"db"`),
		"single quotes":    strings.ReplaceAll(valid, `"`, "'"),
		"misspelled list":  strings.Replace(listWith(`"dns":{}`), "plugins", "plugin", 1),
		"misspelled type":  strings.Replace(valid, "type", "typ", 1),
		"misplaced label":  `{"weft.allow":"api","plugins":[{"type":"weft"}]}`,
		"byte-order mark":  "\ufeff" + valid,
		"UTF-16":           strings.Join(strings.Split(valid, ""), "\x00") + "\x00",
		"too large":        valid + strings.Repeat(" ", maxConfigSize),
	} {
		in, site := newSite(t)
		write(t, in.ConfPath(), text)

		_, err := in.Install(t.Context(), site.Program)
		got, _ := os.ReadFile(in.ConfPath())
		if string(got) != text || !errors.Is(err, ErrLeftInvalid) {
			t.Errorf("%s: installed %.300s with the error %v", name, got, err)
		}
		if got := advised(t, site); got != correctFile {
			t.Errorf("%s: doctor advises %q", name, got)
		}
	}
}

func TestInstallReplacesBlankFile(t *testing.T) {
	for _, text := range []string{"", "{\n", "{}", "\x00\x00"} {
		in, site := newSite(t)
		write(t, in.ConfPath(), text)
		if got := advised(t, site); !strings.Contains(got, installCommand) || !strings.Contains(got, "add --subnet") {
			t.Errorf("%q: doctor advises %q", text, got)
		}

		install(t, in, site)
		if got := advised(t, site); got != "" {
			t.Errorf("%q: after the installation, doctor advises %q", text, got)
		}
	}
}

// The flags come from the file that the command writes, even if the finding is about another network.
func TestReinstallHintKeepsFlags(t *testing.T) {
	for noPortmap, flag := range map[bool]string{true: " --no-portmap", false: ""} {
		in, site := newSite(t)
		in.Subnet, in.NoPortmap = "10.32.1.0/24", noPortmap
		write(t, in.BinDir+"/portmap", portmapFor(`"1.0.0"`))
		install(t, in, site)
		write(t, in.ConfDir+"/20-db.conflist", listWith(`"subnet":"10.99.0.0/24","runDir":"`+in.RunDir+`"`))
		write(t, site.Program, "newer")

		command := installCommand + " --conf-dir " + in.ConfDir + " --bin-dir " + in.BinDir + " --run-dir " + in.RunDir +
			" --subnet 10.32.1.0/24" + flag
		if got, want := advised(t, site), command+command+correctFile; got != want {
			t.Errorf("doctor advises %q, want %q", got, want)
		}
	}
}

func TestMultusStaysIfItDelegatesToWeft(t *testing.T) {
	for text, stays := range map[string]bool{
		`{"type":"multus","delegates":[` + listWith(`"weft.allow":"api"`) + `]}`:         true,
		`{"type":"multus-shim","clusterNetwork":"/host/etc/cni/net.d/10-weft.conflist"}`: true,
		`{"type":"multus","clusterNetwork":"weft"}`:                                      true,
		`{"type":"multus","delegates":[{"type":"calico"}]}`:                              false,
	} {
		in, site := newSite(t)
		write(t, in.ConfDir+"/00-multus.conf", text)
		write(t, in.ConfDir+"/05-unused.conf", `{"type":"bridge"}`)

		_, warnings := install(t, in, site)
		for _, got := range []string{warnings, advised(t, site)} {
			if strings.Contains(got, moveAway) == stays {
				t.Errorf("%s: the advice is %q", text, got)
			}
		}
	}
}
