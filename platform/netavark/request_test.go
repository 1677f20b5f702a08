package netavark

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"testing"

	"weft/internal/hint"
)

func TestRequest(t *testing.T) {
	const (
		network   = `"network":{"name":"n","options":{"weft.allow":"network"}}`
		published = network + `,"port_mappings":[{"container_port":53,"range":2,"protocol":"tcp,udp"},
			{"host_ip":"127.0.0.1","container_port":80}]`
	)

	for _, c := range []struct{ endpoint, podman, want string }{
		{network, `{}`, "map[weft.allow:network] [] []"},
		{network, `{"labels":{"weft.allow":"label","app":"x"},"expose":{"80":"tcp","53":"udp,tcp"}}`,
			"map[weft.allow:label] [{53 udp} {53 tcp} {80 tcp}] []"},
		{network + `,"network_options":{"options":{"weft.allow":"a:1+b:2","weft.txt":"a+b"}}`, `{"labels":{"weft.allow":"*"}}`,
			"map[weft.allow:a:1,b:2 weft.txt:a+b] [] []"},
		{`"network_options":{"options":{"weft.allow":"a:1","b:2":""}}`, `{}`, "do not support the container option b:2"},
		{`"network_options":{"options":{"weft.alow":"a:1"}}`, `{}`, "did you mean weft.allow?"},
		{published, `{"Networks":{"n":{}}}`, "[a weft network does not publish ports"},
		{published, `{"Networks":{"n":{}}}`, "an exit node, which a bridge would bypass"},
		{published, `{"Networks":{"n":{},"podman":{}}}`, "map[podman.published:53/tcp 53/udp 54/tcp 54/udp weft.allow"},
		{network, "", "cannot read the container's labels"},
		{`"network":{"options":{"read-labels":"false"}}`, "", "map[] [] []"},
	} {
		var e endpoint
		if err := json.Unmarshal([]byte("{"+c.endpoint+"}"), &e); err != nil {
			t.Fatal(err)
		}
		plugin := Plugin{Describe: func(context.Context, string, string) (described *Container, err error) {
			if c.podman == "" {
				return nil, errors.New("no such container")
			}
			err = json.Unmarshal([]byte(c.podman), &described)
			return described, err
		}}

		req, warnings, err := plugin.buildRequest(t.Context(), e, "")
		got := fmt.Sprint(req.Labels, req.Ports, warnings)
		if err != nil {
			got = err.Error()
		}
		if !strings.Contains(got, c.want) {
			t.Errorf("%s with %s: %s, want %s", c.endpoint, c.podman, got, c.want)
		}
	}
}

func TestNamedRequest(t *testing.T) {
	for definition, want := range map[string]bool{
		`{"name":"shop","options":{"named":"true"}}`:                   true,
		`{"name":"weft","options":{"named":"true"}}`:                   false,
		`{"name":"old","labels":{"com.docker.compose.project":"old"}}`: false, // an earlier release has created it
	} {
		var e endpoint
		if err := json.Unmarshal([]byte(definition), &e.Network); err != nil {
			t.Fatal(err)
		}
		if req, _, err := (Plugin{}).buildRequest(t.Context(), e, ""); err != nil || req.Named != want || req.Labels != nil {
			t.Errorf("%s: %+v, %v", definition, req, err)
		}
	}
}

func TestKubePodLabels(t *testing.T) {
	const pod = "cafe01"
	const added = "added member with its own network"
	rules := map[string]string{"weft.allow": "api"}

	for _, c := range []struct{ name, infra, notify, member, memberPod, want string }{
		{"kube play", "infra", "ignore", "db-server", pod, "map[weft.allow:api]"},
		{"--no-pod-prefix", "infra", "ignore", "server", pod, "map[weft.allow:api]"},
		{"infra with the pod's name", "db", "ignore", "db-server", pod, "map[weft.allow:api]"},
		{"another pod's container", "infra", "ignore", "db-server", "beef02", "cannot read the pod's labels"},
		{"renamed container", "infra", "ignore", "other", pod, "cannot read the pod's labels"},
		{"pod create", "infra", "container", "db-server", pod, "map[]"},
		{added, "db", "ignore", "db-server", pod, "map[]"},
	} {
		plugin := Plugin{Describe: func(_ context.Context, _, other string) (*Container, error) {
			switch other {
			case "", "0123456789ab":
				self := &Container{Name: c.infra, Pod: pod, Notify: c.notify}
				if c.name == added {
					self.CreatedBy = []string{"podman", "run"}
				}
				return self, nil
			case c.member:
				return &Container{Name: c.member, Pod: c.memberPod, Labels: rules}, nil
			case "db", "cafe":
				t.Errorf("%s: %s selects the pod, which is locked", c.name, other)
			}
			return nil, errors.New("no such container")
		}}
		e := endpoint{Name: "db"}
		e.Options.Aliases = []string{"cafe", "0123456789ab", "db", "server"}

		req, _, err := plugin.buildRequest(t.Context(), e, "")
		if got := fmt.Sprint(err, req.Labels); !strings.Contains(got, c.want) || (err == nil) != (c.want[0] == 'm') {
			t.Errorf("%s: %s, want %s", c.name, got, c.want)
		}
	}
}

func TestConnectedKubePodKeepsRules(t *testing.T) {
	specs := map[string]string{
		"": `{"name":"infra","pod":"cafe01","sdnotifyMode":"ignore",
			"Networks":{"podman":{"aliases":["db","cafe","server"]},"weft":{}}}`,
		"db-server": `{"name":"db-server","pod":"cafe01","labels":{"weft.allow":"api"}}`,
	}
	plugin := Plugin{Describe: func(_ context.Context, _, other string) (c *Container, err error) {
		if other == "db" || other == "cafe" {
			t.Errorf("%s selects the pod, which is locked", other)
		}
		err = json.Unmarshal([]byte(specs[other]), &c)
		return c, err
	}}
	e := endpoint{Name: "db", Network: network{Name: "weft"}}

	if req, _, err := plugin.buildRequest(t.Context(), e, ""); err != nil || req.Labels["weft.allow"] != "api" {
		t.Errorf("the labels are %v, %v, want the pod's rule", req.Labels, err)
	}

	delete(specs, "db-server")
	_, _, err := plugin.buildRequest(t.Context(), e, "")
	for _, cost := range []string{"deletes its files", "opens all its containers"} {
		if hints := fmt.Sprint(hint.All(err)); !strings.Contains(hints, cost) {
			t.Errorf("without its container, the hints are %s, want %q", hints, cost)
		}
	}
}

func TestStorageFlags(t *testing.T) {
	for args, want := range map[string]string{
		"run --root /a image": "",
		"--root /a --out /b --syslog --transient-store --tmpdir=/c run image --root /d": "--root /a --transient-store --tmpdir=/c",
		"--log-level warning --storage-opt a=b container cleanup":                       "--storage-opt a=b",
		"--root": "",
	} {
		if got := strings.Join(storageFlags(strings.Fields(args)), " "); got != want {
			t.Errorf("%s: %q, want %q", args, got, want)
		}
	}
}

func TestDescribeFailureNamesCause(t *testing.T) {
	const secret = "json: cannot unmarshal object into Go struct field " +
		"SpecGenerator.ContainerBasicConfig.secret_env of type string"
	for problem, want := range map[string]string{secret: "as the file /run/secrets/NAME", "no such container": "--root"} {
		p := Plugin{Describe: func(context.Context, string, string) (*Container, error) { return nil, errors.New(problem) }}
		_, _, err := p.buildRequest(t.Context(), endpoint{}, "")
		if hints := hint.All(err); len(hints) != 1 || !strings.Contains(hints[0], want) {
			t.Errorf("%s: the hints are %q, want %q", problem, hints, want)
		}
	}
}
