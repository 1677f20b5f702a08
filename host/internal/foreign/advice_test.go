package foreign

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"weft/dev/testenv"
)

const dropInput = "table inet filter {\n\tchain input {\n\t\ttype filter hook input priority filter; policy drop;\n\t}\n}"

// The advised command must open the firewall now, and again when only its files are loaded.
func TestAdviceSurvivesAReboot(t *testing.T) {
	testenv.NeedRoot(t)
	nftables := func(c configFiles) Obstacle {
		return c.nftObstacle("inet filter", "input", `iifname "weft*"`, dnsMatch)
	}
	iptables := func(program string) func(configFiles) Obstacle {
		return func(c configFiles) Obstacle { return c.iptablesObstacle(program, "INPUT", "-i eth9", "-i weft+") }
	}
	const rules = "*filter\n:INPUT DROP [0:0]\n-A INPUT -j DROP\nCOMMIT\n"
	const nftLoad, nftOpen = "nft -f /etc/nftables.conf", `nft list ruleset | grep -q 'iifname "weft\*" accept'`
	const first = " -S INPUT | sed /-j.DROP/q | grep -q weft"

	for name, test := range map[string]struct {
		files      map[string]string
		advise     func(configFiles) Obstacle
		load, open string
	}{
		"nftables.conf": {map[string]string{"nftables.conf": "flush ruleset\n" + dropInput + "\n"}, nftables, nftLoad, nftOpen},
		"no newline":    {map[string]string{"nftables.conf": dropInput}, nftables, nftLoad, nftOpen},
		"an included file": {map[string]string{"nftables.conf": "include \"/etc/nft/*.nft\"\n", "nft/a.nft": dropInput + "\n"},
			nftables, nftLoad, nftOpen},
		"iptables": {map[string]string{"iptables/rules.v4": rules},
			iptables("iptables"), "iptables-restore /etc/iptables/rules.v4", "iptables" + first},
		"ip6tables-legacy": {map[string]string{"iptables/rules.v6": rules},
			iptables("ip6tables-legacy"), "ip6tables-legacy-restore /etc/iptables/rules.v6", "ip6tables-legacy" + first},
		"ufw": {map[string]string{"ufw/ufw.conf": "ENABLED=yes\n", "ufw/before.rules": rules, "iptables/rules.v4": rules},
			iptables("iptables-legacy"), "iptables-legacy-restore -n /etc/ufw/before.rules", "iptables-legacy" + first},
	} {
		t.Run(name, func(t *testing.T) {
			root := t.TempDir()
			for path, text := range test.files {
				path = filepath.Join(root, "etc", path)
				if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
					t.Fatal(err)
				}
				if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
					t.Fatal(err)
				}
			}

			o := test.advise(configFiles{os.DirFS(root)})
			if !o.Saves {
				t.Fatalf("the rules are not saved: %s", o.Command)
			}

			for _, steps := range [][]string{{test.load, "! " + test.open, Advice(o), test.open}, {test.load, test.open}} {
				// The overlay is private, and keeps every change to /etc in the test's directory.
				const mount = `mount -t overlay -o "lowerdir=/etc,upperdir=$0/etc,workdir=$(mktemp -dp "$0")" overlay /etc`
				script := strings.Join(append([]string{mount}, steps...), " && ")
				if out, err := exec.Command("unshare", "--mount", "--net", "sh", "-c", script, root).CombinedOutput(); err != nil {
					t.Fatalf("%s: %v\n%s", script, err, out)
				}
			}
		})
	}
}

func TestAdviceWithoutAConfigurationSaysSo(t *testing.T) {
	for _, o := range []Obstacle{
		configFiles{}.nftObstacle("inet filter", "input", "a"),
		configFiles{os.DirFS(t.TempDir())}.iptablesObstacle("iptables", "INPUT", "-i a"),
	} {
		if got := Advice(o); strings.Contains(got, "/etc") || !strings.Contains(got, " # add this to the firewall") {
			t.Error(got)
		}
	}
}

func TestDefinesChain(t *testing.T) {
	for script, want := range map[string]bool{
		"table ip my { chain in { policy drop; }; }":                           true,
		"table my{\n set s { elements = { 1 } }\n chain in{\n}\n}":             true,
		"table ip6 my { chain in { }; }":                                       false,
		"table ip my { chain out { }; }\ntable ip other { chain in { }; }":     false,
		"# table ip my { chain in { }; }":                                      false,
		"table ip my\ndelete table ip my\ntable ip other {\n chain in {\n}\n}": false,
	} {
		if got := definesChain(script, "ip my", "in"); got != want {
			t.Errorf("%q: got %t", script, got)
		}
	}
}

func FuzzDefinesChain(f *testing.F) {
	f.Add(dropInput)
	f.Add("}}{ table inet filter { ; chain { #")
	f.Fuzz(func(t *testing.T, script string) {
		if definesChain(script, "inet filter", "input") && !strings.Contains(script, "input") {
			t.Errorf("%q defines no such chain", script)
		}
	})
}
