package proxy

import (
	"bytes"
	"encoding/json"
	"errors"
	"net/netip"
	"reflect"
	"strings"
	"testing"

	"github.com/moby/moby/api/types/container"
)

// networks stands in for a backend. "bad" is an error, and any other word is the name of a network.
func networks(cidrs string) (out []Endpoint, err error) {
	if cidrs == "bad" {
		return nil, errors.New("bad it is")
	}
	for word := range strings.FieldsSeq(cidrs) {
		e := Endpoint{Network: word}
		if a, err := netip.ParseAddr(word); err == nil {
			e = Endpoint{"fixed", a}
		}
		out = append(out, e)
	}
	if len(out) == 0 {
		out = append(out, Endpoint{Network: "weft"})
	}
	return out, nil
}

var named = Options{Domain: "weft.local", HostnameLabel: "made"}

func TestRewriteCreateRequest(t *testing.T) {
	same := "" // the request is left as it is
	for _, c := range []struct{ what, body, want string }{
		{"what docker 20.10 sends",
			`{"Hostname":"","Env":null,"Image":"x","HostConfig":{"Memory":0,"NetworkMode":"default","Links":null},"NetworkingConfig":{"EndpointsConfig":{}}}`,
			`{"Hostname":"web","Env":null,"Image":"x","HostConfig":{"Memory":0,"NetworkMode":"weft","Links":null},"NetworkingConfig":{"EndpointsConfig":{"weft":{}}},"Domainname":"weft.local","Labels":{"made":"web.weft.local"}}`},
		{"what docker 28 sends",
			`{"Image":"x","HostConfig":{"NetworkMode":"default"},"NetworkingConfig":{"EndpointsConfig":{"default":{"IPAMConfig":null,"Aliases":["a"],"GwPriority":0}}}}`,
			`{"Image":"x","HostConfig":{"NetworkMode":"weft"},"NetworkingConfig":{"EndpointsConfig":{"weft":{"IPAMConfig":null,"Aliases":["a"],"GwPriority":0}}},"Hostname":"web","Domainname":"weft.local","Labels":{"made":"web.weft.local"}}`},
		{"nothing but an image", `{"Image":"x"}`,
			`{"Image":"x","HostConfig":{"NetworkMode":"weft"},"NetworkingConfig":{"EndpointsConfig":{"weft":{}}},"Hostname":"web","Domainname":"weft.local","Labels":{"made":"web.weft.local"}}`},
		{"labels, whose names differ in case", `{"Labels":{"b":"<","A":"1","a":"2"}}`,
			`{"Labels":{"A":"1","a":"2","b":"<","made":"web.weft.local"},"HostConfig":{"NetworkMode":"weft"},"NetworkingConfig":{"EndpointsConfig":{"weft":{}}},"Hostname":"web","Domainname":"weft.local"}`},
		{"a domain of its own", `{"Hostname":"","Domainname":"example.com"}`,
			`{"Hostname":"","Domainname":"example.com","HostConfig":{"NetworkMode":"weft"},"NetworkingConfig":{"EndpointsConfig":{"weft":{}}}}`},
		{"names of fields in any case, and null", `{"Hostname":"h","hostconfig":{"networkmode":"bridge"},"networkingConfig":null}`,
			`{"Hostname":"h","hostconfig":{"networkmode":"weft"},"networkingConfig":{"EndpointsConfig":{"weft":{}}}}`},
		{"fields of later engines, numbers and characters as they stand", `{"Hostname":"h", "New": {"a" : 12345678901234567890.10, "b":"<&>\u00fc\/"}}`,
			`{"Hostname":"h","New":{"a":12345678901234567890.10,"b":"<&>\u00fc\/"},"HostConfig":{"NetworkMode":"weft"},"NetworkingConfig":{"EndpointsConfig":{"weft":{}}}}`},
		{"links of the default network are its own matter", `{"Hostname":"h","HostConfig":{"Links":["db:mysql"]}}`,
			`{"Hostname":"h","HostConfig":{"Links":["db:mysql"],"NetworkMode":"weft"},"NetworkingConfig":{"EndpointsConfig":{"weft":{"Links":["db:mysql"]}}}}`},
		{"the host's hostname", `{"HostConfig":{"UTSMode":"host"}}`,
			`{"HostConfig":{"UTSMode":"host","NetworkMode":"weft"},"NetworkingConfig":{"EndpointsConfig":{"weft":{}}}}`},
		{"a certain address", `{"Hostname":"h","Env":["A=B","WEAVE_CIDR=10.32.3.7"]}`,
			`{"Hostname":"h","Env":["A=B","WEAVE_CIDR=10.32.3.7"],"HostConfig":{"NetworkMode":"fixed"},"NetworkingConfig":{"EndpointsConfig":{"fixed":{"IPAMConfig":{"IPv4Address":"10.32.3.7"}}}}}`},
		{"weft's variable before Weave's", `{"Hostname":"h","Env":["WEFT_CIDR=one","WEAVE_CIDR=two"]}`,
			`{"Hostname":"h","Env":["WEFT_CIDR=one","WEAVE_CIDR=two"],"HostConfig":{"NetworkMode":"one"},"NetworkingConfig":{"EndpointsConfig":{"one":{}}}}`},
		{"off the mesh", `{"Env":["WEAVE_CIDR=none"]}`, same},
		{"the host's network", `{"HostConfig":{"NetworkMode":"host"}}`, same},
		{"no network", `{"HostConfig":{"NetworkMode":"none"},"Env":["WEFT_CIDR=none"]}`, same},
		{"another container's", `{"HostConfig":{"NetworkMode":"container:db"}}`, same},
		{"a network by its name", `{"HostConfig":{"NetworkMode":"shop"},"Env":["WEFT_CIDR=one"]}`, same},
		{"a network in the settings alone", `{"HostConfig":{"NetworkMode":"default"},"NetworkingConfig":{"EndpointsConfig":{"shop":{}}}}`, same},
		{"left alone, though partly in a form of later engines", `{"Env":{"A":"B"},"HostConfig":{"NetworkMode":"shop"}}`, same},
	} {
		out, err := rewriteCreate([]byte(c.body), "web", named, networks)
		got, further := out.body, out.extraEndpoints
		if c.want == same {
			c.want = c.body
		}
		if err != nil || string(got) != c.want || len(further) > 0 {
			t.Errorf("%s: %v\n%s\nwant\n%s", c.what, err, got, c.want)
		}
	}
}

func TestInvalidCreateRequestsAreRejected(t *testing.T) {
	for body, want := range map[string]string{
		``:                                 "invalid or ambiguous",
		`{"Image":`:                        "invalid or ambiguous",
		`[]`:                               "invalid or ambiguous",
		`{"Image":"x"} {}`:                 "invalid or ambiguous",
		`{"Env":{"A":"B"}}`:                "invalid or ambiguous",
		`{"HostConfig":{"NetworkMode":1}}`: "invalid or ambiguous",
		`{"HostConfig":{"Memory":1},"HostConfig":{}}`:                           "HostConfig appears twice",
		`{"HostConfig":{"Memory":1,"memory":2}}`:                                "memory appears twice",
		`{"NetworkingConfig":{"EndpointsConfig":{"default":{},"bridge":{}}}}`:   "several default networks",
		`{"Env":["WEFT_CIDR=bad"]}`:                                             "bad it is",
		`{"Env":["WEFT_CIDR=net:default"],"HostConfig":{"NetworkMode":"none"}}`: "omit one of them",
	} {
		if got, err := rewriteCreate([]byte(body), "", Options{}, networks); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("change(%s) = %v, want the error %q; body:\n%s", body, err, want, got.body)
		}
	}
}

func TestAdditionalNetworks(t *testing.T) {
	out, err := rewriteCreate([]byte(`{"Env":["WEFT_CIDR=one  10.32.3.7 two"]}`), "", Options{}, networks)
	got, further := out.body, out.extraEndpoints
	if want := []Endpoint{{"fixed", netip.MustParseAddr("10.32.3.7")}, {Network: "two"}}; err != nil || !strings.Contains(string(got), `"NetworkMode":"one"`) || !reflect.DeepEqual(further, want) {
		t.Errorf("change: error %v, additional networks %v; want %v, and NetworkMode one in\n%s",
			err, further, want, got)
	}
}

func TestNoDefaultIPAlloc(t *testing.T) {
	for body, onMesh := range map[string]bool{
		`{}`:                          false,
		`{"Env":["WEAVE_CIDR"]}`:      false,
		`{"Env":["WEAVE_CIDR=none"]}`: false,
		`{"Env":["WEAVE_CIDR="]}`:     true,
		`{"Env":["WEFT_CIDR=one"]}`:   true,
	} {
		got, err := rewriteCreate([]byte(body), "web", Options{NoDefaultIPAlloc: true}, networks)
		if err != nil || (string(got.body) != body) != onMesh {
			t.Errorf("change(%s): error %v, want changed = %v; body:\n%s", body, err, onMesh, got.body)
		}
	}
}

// Docker parses a rewritten request exactly like the original, except for the network, the hostname and its label.
func FuzzChange(f *testing.F) {
	f.Add([]byte(`{"Image":"x","Env":["WEFT_CIDR=10.32.3.7 b"],"HostConfig":{"NetworkMode":"default","Memory":5,"Links":["a:b"]},"NetworkingConfig":{"EndpointsConfig":{"default":{"Aliases":["q"]}}}}`))
	f.Add([]byte(`{"hoſtconfig":{"Memory":7},"HostConfig":null,"Labels":{"a":"<","A":"\ud800"}}`))
	f.Add([]byte(`{"HostConfig":{"UTSMode":"host","PortBindings":{"80/tcp":[{"HostPort":"8080"}]}},"Cmd":["a"]}`))

	f.Fuzz(func(t *testing.T, body []byte) {
		read := func(b []byte) (q container.CreateRequest, err error) {
			q.Config, err = &container.Config{}, json.Unmarshal(b, &q)
			return q, err
		}

		before, err := read(body)
		out, refused := rewriteCreate(body, "web", named, networks)
		got := out.body
		if err != nil || refused != nil || bytes.Equal(got, body) {
			return
		}

		after, err := read(got)
		if err != nil {
			t.Fatalf("change(%s) = %s, which does not parse: %v", body, got, err)
		}
		mode := string(after.HostConfig.NetworkMode)
		if isDefaultNetwork(mode) || len(after.NetworkingConfig.EndpointsConfig) != 1 || after.NetworkingConfig.EndpointsConfig[mode] == nil {
			t.Errorf("change(%s) = %s, want exactly one endpoint, on the network of NetworkMode", body, got)
		}

		if before.HostConfig == nil {
			before.HostConfig = &container.HostConfig{}
		}
		after.HostConfig.NetworkMode, after.NetworkingConfig = before.HostConfig.NetworkMode, before.NetworkingConfig
		if before.Hostname == "" && before.Domainname == "" {
			after.Hostname, after.Domainname = "", ""
			delete(after.Labels, "made")
			if before.Labels == nil && len(after.Labels) == 0 {
				after.Labels = nil
			}
		}
		if !reflect.DeepEqual(before, after) {
			t.Errorf("change(%s) = %s, want the unrelated fields unchanged", body, got)
		}
	})
}
