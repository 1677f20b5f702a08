package main

import (
	"bytes"
	"cmp"
	"errors"
	"os"
	"slices"
	"strings"
	"testing"

	"weft/cmd/weft/internal/settings"
	"weft/internal/textinput"
	"weft/router"
)

// A bootCase is an edit of the settings file, followed by a launch. In its texts, " | " separates lines.
type bootCase struct {
	before string // the file with which the last router started
	saved  string // the content of launch.json
	after  string // the file after the edit

	lastGood string   // "lost" or "corrupt"; by default, they are those of before
	isNew    bool     // the host has never been launched
	args     []string // by default, those of the systemd unit

	want    string // the settings that differ from their defaults, or "refused"
	problem string // a part of what doctor reports; "": it reports nothing
}

const tlsLines = "WEFT_TLSCACERT=/ca | WEFT_TLSCERT=/cert | WEFT_TLSKEY=/key"
const tcpProxyLines = "WEFT_PROXY_LISTEN=tcp://127.0.0.1:2376 | " + tlsLines

var bootCases = map[string]bootCase{
	"a valid edit": {before: "WEFT_MTU=1300 | WEFT_CATALOG=1", after: "WEFT_MTU=1400", want: "--mtu=1400"},

	"a value of the wrong type": {
		before: "WEFT_MTU=1300", after: "WEFT_RELAY=off | WEFT_MTU=abc",
		want: "--mtu=1300 --relay=off", problem: "line 2: WEFT_MTU",
	},
	"an invalid value": {
		before: "WEFT_HOST=192.0.2.1", after: "WEFT_HOST=192.0.2.2. | WEFT_METRICS_ADDR=",
		want: "--host=192.0.2.1 --metrics-addr=", problem: "line 1: --host",
	},
	"a new bad line": {after: "WEFT_DNS_UPSTREAM=192.0.2.1. | WEFT_RELAY=off", want: "--relay=off", problem: "line 1"},
	"a bad line beside a deleted one": {
		before: "WEFT_ACCEPT_ROUTES=private | WEFT_MTU=1300", after: "WEFT_MTU=13", want: "--mtu=1300", problem: "line 1",
	},
	"a bad value that mentions another setting": {
		after: "WEFT_MTU=1300 # not --relay | WEFT_RELAY=off", want: "--relay=off", problem: "line 1",
	},
	"a comment that is part of a valid value": {
		after: "WEFT_NICKNAME=a # b", want: "--nickname='a # b'", problem: "line 1: the #",
	},
	"a bad switch, which is not taken for false": {
		after: "WEFT_PLUGIN=ture | WEFT_PROXY_LISTEN=unix:///a", want: "--proxy-listen=unix:///a", problem: "line 1",
	},
	"a bad line for a flag that was saved later": {
		before: "WEFT_MTU=1300", saved: `{"mtu": ["1400"]}`, after: "WEFT_MTU=abc", want: "--mtu=1400", problem: "line 1",
	},
	"a bad line that the command line overrides": {
		after: "WEFT_MTU=abc", args: []string{"--foreground", "--resume", "--mtu=1400"}, lastGood: "lost",
		want: "--mtu=1400", problem: "line 1",
	},
	"a bad peer": {after: "WEFT_PEERS=host1;host2 | WEFT_RELAY=off", want: "--relay=off", problem: "line 1: WEFT_PEERS"},

	"bad metrics": {
		before: "WEFT_METRICS_ADDR=:6782", after: "WEFT_METRICS_ADDR=off", want: "--metrics-addr=", problem: "line 1",
	},
	"a bad web UI":             {before: "WEFT_HTTP_ALL_USERS=true", after: "WEFT_HTTP_ALL_USERS=no", want: "--http-addr=", problem: "line 1"},
	"a bad proxy":              {before: tcpProxyLines, after: tcpProxyLines + " | WEFT_PROXY=no", want: "--proxy=false", problem: "line 5"},
	"bad TLS":                  {before: tcpProxyLines, after: tcpProxyLines + ` | WEFT_TLSKEY="/new`, problem: "line 5"},
	"TLS without its listener": {before: tcpProxyLines, after: tlsLines, problem: "line 1: line 2: line 3"},
	"a bad line for a saved listener": {
		saved: `{"proxy-listen": ["unix:///a"]}`, after: "WEFT_PROXY_LISTEN=none", problem: "line 1",
	},
	"a proxy that is disabled despite a saved listener": {
		saved: `{"proxy-listen": ["unix:///a"]}`, after: "WEFT_PROXY=false", want: "--proxy=false", problem: "line 1",
	},

	"a misspelled name": {
		before: "WEFT_HOST=192.0.2.1", after: "WEFT_HOSST=192.0.2.2 | WEFT_RELAY=off",
		want: "--host=192.0.2.1 --relay=off", problem: "line 1 is ignored",
	},
	"a misspelled name beside the right one": {after: "WEFT_RELAI=off | WEFT_RELAY=off", want: "--relay=off", problem: "line 1"},
	"misspelled metrics":                     {after: "WEFT_METRICS_ADR=", want: "--metrics-addr=", problem: "line 1 is ignored"},
	"a name that resembles none":             {after: "WEFT_SOMETHING=1 | WEFT_RELAY=off", want: "--relay=off", problem: "line 1"},
	"a misspelled prefix":                    {after: "WFET_METRICS_ADDR=", want: "--metrics-addr=", problem: "line 1 is ignored"},
	"a prefix without its underscore":        {after: "WEFTHTTP_ADDR=", want: "--http-addr=", problem: "line 1 is ignored"},
	"other programs' variables":              {after: "NO_PROXY=a | SSL_CERT_FILE=/a | TZ=UTC"},
	"no equals sign": {
		before: "WEFT_HOST=192.0.2.1", after: "WEFT_HOST 192.0.2.1", want: "--host=192.0.2.1", problem: "line 1 is ignored",
	},

	"a misspelled name, whose effect is reported": {
		before: "WEFT_MTU=1300", after: "WEFT_MTUU=1400", want: "--mtu=1300", problem: "last good value",
	},
	"a misspelled listener, whose effect is reported": {
		after: "WEFT_METRICS=true", want: "--metrics-addr=", problem: "that listener off",
	},
	"a stray name beside a valid listener": {
		after: "WEFT_METRICS_ADDR=:9100 | WEFT_METRICS=true", want: "--metrics-addr=:9100", problem: "line 2 is ignored",
	},
	"a stray line beside valid TLS": {
		after:   tcpProxyLines + " | WEFT_TLSKEY /old",
		want:    "--proxy-listen=tcp://127.0.0.1:2376 --tlscacert=/ca --tlscert=/cert --tlskey=/key",
		problem: "line 5 is ignored",
	},
	"a setting that is disabled by slashes": {
		before: "WEFT_ACCEPT_ROUTES=private", after: "//WEFT_ACCEPT_ROUTES=private", problem: "line 1 is ignored",
	},
	"a listener that is disabled by slashes": {
		before: "WEFT_METRICS_ADDR=:9100", after: "// WEFT_METRICS_ADDR=:9100", problem: "line 1 is ignored",
	},

	"shell syntax in a nickname": {
		before: "WEFT_NICKNAME=old", after: "WEFT_NICKNAME=$(hostname)", want: "--nickname=old", problem: "nothing expands",
	},
	"shell syntax with which an earlier release has started": {
		before: "WEFT_NAME='$HOST'", after: "WEFT_NAME=$HOST", want: "--name='$HOST'", problem: "nothing expands",
	},
	"shell syntax, and no last good values": {
		lastGood: "lost", after: "WEFT_NICKNAME=${HOST}", want: "--nickname='${HOST}'", problem: "nothing expands",
	},
	"shell syntax in a listener": {after: "WEFT_METRICS_ADDR=$IP:9100", want: "--metrics-addr=", problem: "nothing expands"},
	"shell syntax in a seed":     {after: "WEFT_IPALLOC_INIT=seed=$A,b", problem: "nothing expands"},
	"shell syntax in the peers":  {after: "WEFT_PEERS=$PEERS", problem: "line 1: WEFT_PEERS"},
	"shell syntax for Docker":    {after: "DOCKER_HOST=unix:///run/$USER.sock", problem: "nothing expands"},
	"shell syntax at a first launch": {
		isNew: true, after: "WEFT_NICKNAME=`hostname`", want: "refused", problem: "nothing expands",
	},
	"shell syntax in single quotes": {after: "WEFT_NICKNAME='$a'", want: "--nickname='$a'"},
	"a dollar sign in a password":   {after: "WEFT_WEAK_PASSWORD=true | WEFT_PASSWORD=$hunter2`$(x)"},
	"a dollar sign in a pattern": {
		after: "WEFT_HOSTNAME_MATCH=(a)$|b | WEFT_HOSTNAME_REPLACEMENT=${1}x",
		want:  "--hostname-match='(a)$|b' --hostname-replacement='${1}x'",
	},

	"two settings that conflict": {
		before: "WEFT_NODE=true", after: "WEFT_NODE=true | WEFT_ACCEPT_EXIT=vpn | WEFT_RELAY=off",
		want: "--node --relay=off", problem: "line 2: line 1",
	},
	"a conflict with a new domain": {
		before: "WEFT_DNS_FORWARD=corp=192.0.2.1", after: "WEFT_DNS_FORWARD=corp=192.0.2.1 | WEFT_DNS_DOMAIN=corp",
		want: "--dns-forward='corp=192.0.2.1'", problem: "line 1: line 2",
	},
	"a conflict with a deleted line": {
		before: "WEFT_EPHEMERAL=true | WEFT_EPHEMERAL_TIMEOUT=1h", after: "WEFT_EPHEMERAL_TIMEOUT=1h",
		want: "--ephemeral --ephemeral-timeout=1h0m0s", problem: "line 1",
	},
	"a last good value that conflicts with a valid restriction": {
		before: "WEFT_CATALOG=true", after: "WEFT_CATALOG=flase | WEFT_NO_DNS=true", want: "refused", problem: "line 1",
	},

	"an unclosed quote": {
		before: "WEFT_NICKNAME=old", after: `WEFT_NICKNAME="new | WEFT_RELAY=off`,
		want: "--nickname=old --relay=off", problem: "line 1",
	},
	"an unclosed quote in the peers": {after: `WEFT_PEERS="host1 host2`, problem: "line 1"},
	"a file that is not text": {
		before: "WEFT_RELAY=off | WEFT_METRICS_ADDR=:6782", after: "W\x00E\x00",
		want: "--metrics-addr=:6782 --relay=off", problem: "not text",
	},
	"a file that is not text, and had closed the listeners": {
		before: "WEFT_HTTP_ADDR= | WEFT_METRICS_ADDR= | WEFT_PROXY=false", after: "W\x00E\x00",
		want: "--http-addr= --metrics-addr= --proxy=false", problem: "not text",
	},

	"no last good values":                   {lastGood: "lost", after: "WEFT_HOST=192.0.2.2.", want: "refused", problem: "line 1"},
	"corrupt last good values":              {lastGood: "corrupt", after: "WEFT_RELAY=of", want: "refused", problem: "line 1"},
	"no last good values, and no text":      {lastGood: "lost", after: "W\x00E\x00", want: "refused", problem: "not text"},
	"no last good values, and a valid file": {lastGood: "lost", after: "WEFT_RELAY=off", want: "--relay=off"},
	"no last good values, and bad metrics": {
		lastGood: "lost", after: "WEFT_METRICS_ADDR=off", want: "--metrics-addr=", problem: "line 1",
	},
	"no last good values, and a misspelled name": {lastGood: "lost", after: "WEFT_MTUU=1300", problem: "line 1"},

	"a first launch":                {isNew: true, after: "WEFT_METRICS_ADDR=off", want: "refused", problem: "line 1"},
	"a manual launch":               {args: []string{"--resume"}, after: "WEFT_MTU=abc", want: "refused", problem: "line 1"},
	"a launch that does not resume": {args: []string{"--foreground"}, after: "WEFT_MTU=13", want: "refused", problem: "line 1"},
	"a bad directory":               {after: `WEFT_STATE_DIR="/srv`, want: "refused", problem: "line 1"},
	"another program's variable":    {after: `DOCKER_HOST="unix:///a`, want: "refused", problem: "line 1"},

	"a bad password":                     {after: `WEFT_PASSWORD="hunter2`, want: "refused", problem: "line 1"},
	"a bad token":                        {after: "WEFT_TOKEN=weft1-hunter2", want: "refused", problem: "line 1: WEFT_TOKEN"},
	"a bad token as a peer":              {after: "WEFT_PEERS=weft1-hunter2", want: "refused", problem: "line 1: WEFT_PEERS"},
	"two secrets":                        {after: "WEFT_PASSWORD=hunter2 | WEFT_TOKEN_FILE=/a", want: "refused", problem: "line 2"},
	"a password on another's line":       {after: "WEFT_MTU=1300 WEFT_PASSWORD=hunter2", want: "refused", problem: "line 1"},
	"a password within another's quotes": {after: `WEFT_NICKNAME="a | WEFT_PASSWORD="hunter2"`, problem: "line 1"},
	"a misspelled password":              {after: "WEFT_PASWORD=hunter2 | WEFT_PASSWORD hunter2", problem: "line 1"},
}

func TestBootAfterEdit(t *testing.T) {
	for name, c := range bootCases {
		t.Run(name, func(t *testing.T) {
			got, problems, output := c.run(t)
			if got != c.want {
				t.Errorf("the result is %q, want %q\n%s", got, c.want, output)
			}
			if !strings.Contains(problems, c.problem) || (problems == "") != (c.problem == "") {
				t.Errorf("doctor reports %q, want %q", problems, c.problem)
			}
			if all := got + problems + output; strings.Contains(all, "hunter2") {
				t.Errorf("the secret is shown:\n%s", all)
			}
		})
	}
}

// Whatever is wrong with one setting, the error names it, so that a member starts, and other lines still apply.
func TestFallBackFromEverySetting(t *testing.T) {
	tried := map[string]bool{}
	for _, name := range slices.DeleteFunc(settings.Names(), func(name string) bool { return name == "no-discovery" }) {
		for _, value := range []string{"(x y", "-1", "0", "true", "99999", "10.0.0.1/8", "0.0.0.0", "tcp://a:1", "a=", "1s"} {
			variable := settings.EnvName(name)
			file := settings.File{Vars: map[string]textinput.Assignment{variable: {Value: value}}}
			faults := file.Faults(nil, "/nonexistent")
			if len(faults) == 0 {
				continue
			}
			// One launch for each kind of error is enough.
			kind := strings.ReplaceAll(faults[0].Error(), value, "")
			if tried[kind] {
				continue
			}
			tried[kind] = true

			t.Run(name+"="+value, func(t *testing.T) {
				c := bootCase{after: variable + "=" + value + " | WEFT_NO_DISCOVERY=true"}
				got, problems, output := c.run(t)
				if !strings.Contains(got, "--no-discovery") || !strings.Contains(problems, "line 1") {
					t.Errorf("the result is %q, and doctor reports %q\n%s", got, problems, output)
				}
			})
		}
	}
}

// run returns the settings that a router gets, or "refused", with doctor's findings and the launch's output.
func (c bootCase) run(t *testing.T) (result, problems, output string) {
	t.Chdir(t.TempDir())
	t.Setenv("WEFT_STATE_DIR", ".")
	t.Setenv("WEFT_RUN_DIR", "run")
	t.Setenv(notifyVariable, "")
	// The launch exports the file's variable unless it is set, and the test must not leave it behind.
	t.Setenv(dockerHostVariable, "")
	c.prepare(t)

	var out bytes.Buffer
	started := false
	a := newApp()
	a.stdout, a.stderr, a.euid = &out, &out, func() int { return 0 }
	a.newDaemon = func(router.Options) (daemon, error) {
		started = true
		return nil, errors.New("the test needs no router")
	}
	if c.args == nil {
		c.args = []string{"--foreground", "--resume"}
	}
	a.run(t.Context(), append([]string{"launch"}, c.args...))

	launch, _, _ := a.root.Find([]string{"launch"})
	result = "refused"
	if started {
		given := a.layers.GivenValues(launch.Flags(), false)
		result = settings.FlagsOf(given.List(given.Differences(nil)))
	}

	a.layers.File, _ = settings.ReadFile()
	launch.SetContext(t.Context())
	return result, strings.Join(a.fileProblems(launch, "."), "\n"), out.String()
}

// prepare leaves the files of the case in the working directory.
func (c bootCase) prepare(t *testing.T) {
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	write := func(path, lines string) {
		must(os.WriteFile(path, []byte(strings.ReplaceAll(lines, " | ", "\n")), 0o600))
	}

	write(settings.FilePath, c.before)
	file, err := settings.ReadFile()
	must(err)
	values, err := settings.ResumedValues(".", file)
	must(err)
	write(settings.FilePath, c.after)
	if c.isNew {
		return
	}

	write(router.LaunchFile, cmp.Or(c.saved, "{}"))
	switch c.lastGood {
	case "":
		must(values.SaveAsLastGood("."))
	case "corrupt":
		write(router.LastGoodFile, `{"relay": 1}`)
	}
}
