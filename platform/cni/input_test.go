package cni

import (
	"fmt"
	"io"
	"strings"
	"testing"

	"github.com/containernetworking/cni/pkg/types"
)

func TestReadConfig(t *testing.T) {
	if data, err := readConfig(strings.NewReader("{}")); err != nil || string(data) != "{}" {
		t.Errorf("readConfig = %q, %v; want {}", data, err)
	}

	r := strings.NewReader(strings.Repeat(" ", 2*maxConfigSize))
	_, err := readConfig(r)
	if read, _ := r.Seek(0, io.SeekCurrent); err != errTooLarge || read > maxConfigSize+1 {
		t.Errorf("read %d bytes of an oversized configuration: %v", read, err)
	}
}

func TestDelAcceptsAnyConfig(t *testing.T) {
	for text, want := range map[string]string{
		`{"cniVersion":"0.1.0","name":7,"runDir":"/run/other"}`: "/run/other",
		`{"runDir":`: "/run/weft",
	} {
		c, err := parseConfig(minimalDelConfig([]byte(text)))
		if err != nil {
			t.Fatalf("DEL of %s: parseConfig: %v", text, err)
		}
		if got := c.runDir(); got != want {
			t.Errorf("DEL of %s: run directory = %v, want %v", text, got, want)
		}
		if c.CNIVersion != "1.1.0" {
			t.Errorf("DEL of %s: version = %q, want \"1.1.0\"", text, c.CNIVersion)
		}
		if c.Name == "" {
			t.Errorf("DEL of %s: the configuration has no name", text)
		}
	}
}

func TestRequestLabels(t *testing.T) {
	const (
		network = `"weft.allow":"network","weft.balance":"api","example.com/note":"x"`
		listed  = `"args":{"cni":{"labels":[{"key":"weft.allow","value":"listed"},{"key":"app","value":"x"}]}}`
		pod     = `"runtimeConfig":{"io.kubernetes.cri.pod-annotations":{"weft.allow":"pod"},"aliases":["a"]}`
	)

	for _, c := range []struct{ conf, args, want string }{
		{network, "K8S_POD_UID=1", "map[weft.allow:network weft.balance:api] []"},
		{network, "weft.allow=a:1,b:2;weft.service=http=80", "map[weft.allow:a:1,b:2 weft.balance:api weft.service:http=80] []"},
		{"", "WEFT_ALLOW=a", "map[WEFT_ALLOW:a] []"}, // for the router to report
		{listed, "weft.allow=a", "map[weft.allow:listed] []"},
		{listed + "," + pod, "", "map[weft.allow:pod] [a]"},
		{`"name":"n","runtimeConfig":{"aliases":{"n":["a"],"m":["b"]}}`, "", "map[] [a]"},
	} {
		conf, err := parseConfig([]byte("{" + c.conf + "}"))
		if err != nil {
			t.Fatal(err)
		}
		if req, err := conf.buildRequest("", c.args); err != nil || fmt.Sprint(req.Labels, req.Aliases) != c.want {
			t.Errorf("request for %s with %s = %+v, %v; want %s", c.conf, c.args, req, err, c.want)
		}
	}

	for _, args := range []string{"weft.allow=a;weft.allow=b", "weft.allow=a:1;b:2"} {
		if _, err := new(config).buildRequest("", args); codeOf(err) != types.ErrInvalidEnvironmentVariables {
			t.Errorf("request with %s = %v, want ErrInvalidEnvironmentVariables", args, err)
		}
	}
}
