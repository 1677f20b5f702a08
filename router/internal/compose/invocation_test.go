package compose

import (
	"strings"
	"testing"

	"weft/docker"
)

func TestInvocationHasTheProjectsOptions(t *testing.T) {
	for _, tt := range []struct{ dir, files, env, want string }{
		{dir: "/srv", files: "/srv/compose.yaml,/srv/compose.override.yml"},
		{dir: "/a,b", files: "/a,b/docker-compose.yml"},
		{dir: "/srv", files: "/srv/compose.yaml,/srv/prod.yaml", want: " -f compose.yaml -f prod.yaml"},
		{dir: "/srv", files: "/srv/compose.yaml,/srv/compose.yml", want: " -f compose.yaml -f compose.yml"},
		{dir: "/srv", files: "/srv/deploy/compose.yaml", want: " --project-directory . -f deploy/compose.yaml"},
		{
			dir:   "/a b",
			files: "/a b/c.yaml,/etc/$(x).yaml",
			env:   "/a b/a.env,/b.env",
			want:  " -f c.yaml -f '/etc/$(x).yaml' --env-file a.env --env-file /b.env",
		},
	} {
		c := db()
		c.Labels[labelDir] = tt.dir
		c.Labels[labelFiles] = tt.files
		c.Labels[labelEnv] = tt.env
		got, _ := invocationOf(c)
		if want := "COMPOSE_PROJECT_NAME=shop docker compose" + tt.want; got.command != want {
			t.Errorf("got %q, want %q", got.command, want)
		}
	}
}

func TestRecreateHint(t *testing.T) {
	c := db()
	c.Labels[labelDir] = "/my shop"
	c.Labels[labelFiles] = "/my shop/compose.yaml"
	const compose = "COMPOSE_PROJECT_NAME=shop docker compose"
	const want = "run `cd '/my shop' && " + compose + " up -d --force-recreate --no-deps db " +
		"$(" + compose + " ps -a --orphans=false --format " +
		`'{{if eq (.Label "com.docker.compose.oneoff") "False"}}{{.Service}}{{end}}'` +
		")`, with any other -f or --profile that you use"
	if got := recreateHint(c); got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestHintsOmitUnreliableCommands(t *testing.T) {
	bridges := []docker.NetworkConfig{network("back", "shop", -1)}
	for name, tt := range map[string]struct{ label, value string }{
		"no directory":        {label: labelDir},
		"no files":            {label: labelFiles},
		"standard input":      {label: labelFiles, value: "-"},
		"Compose 1":           {label: labelVersion, value: "1.29.2"},
		"a one-off container": {label: labelOneOff, value: "True"},
		"too long":            {label: labelEnv, value: strings.Repeat("x", maxHint/2)},
	} {
		c := db(docker.Network{ID: "back"})
		c.Labels[tt.label] = tt.value
		for _, hint := range []string{bridgeHint(c, bridges), recreateHint(c)} {
			if hint == "" || strings.Contains(hint, "&&") {
				t.Errorf("%s: got %q, want advice without a command", name, hint)
			}
		}
	}
}
