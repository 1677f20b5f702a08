package diagnostics

import (
	"strings"
	"testing"

	"weft/api/report"
	"weft/dns"
	"weft/docker"
)

func TestSplitVolume(t *testing.T) {
	edit := dns.NewTable("weft.local.", nil, nil).Edit()
	for id, project := range map[string]string{"aaaaaaaaaaaa": "shop", "bbbbbbbbbbbb": "blog"} {
		mark := dns.Record{Name: dns.ProjectName(id) + ".weft.local.", Text: dns.ProjectMark + project, ContainerID: id, Host: "h2"}
		if err := edit.Add(mark); err != nil {
			t.Fatal(err)
		}
	}
	table := edit.Done()
	twin := report.Replica{Nickname: "host2", Container: "aaaaaaaaaaaa"}
	stranger := report.Replica{Nickname: "host3", Container: "bbbbbbbbbbbb"}

	for title, tt := range map[string]struct {
		name, volumes, oneOff string
		remote                []report.Replica
		want                  bool
	}{
		"a second copy":   {"db", "/data", "False", []report.Replica{twin, twin, stranger}, true},
		"no volume":       {"db", "", "False", []report.Replica{twin}, false},
		"an alias":        {"cluster", "/data", "False", []report.Replica{twin}, false},
		"another project": {"db", "/data", "False", []report.Replica{stranger}, false},
		"from docker run": {"db", "/data", "", []report.Replica{twin}, false},
	} {
		local := docker.Container{Name: "shop-db-1", Volumes: strings.Fields(tt.volumes), Labels: map[string]string{
			"com.docker.compose.project": "shop",
			"com.docker.compose.service": "db",
			"com.docker.compose.oneoff":  tt.oneOff,
		}}

		got, found := splitVolume(tt.name, local, tt.remote, table)
		if found != tt.want {
			t.Errorf("%s: found = %v, want %v", title, found, tt.want)
		}
		const text = "shop-db-1 keeps /data in a volume on this host, but its service db also runs on host2, and hosts do not share volumes"
		if found && (got.Text != text || !got.OK || got.Note || !strings.Contains(got.Try, "scale: 0")) {
			t.Errorf("%s: got %+v, want the information %q", title, got, text)
		}
	}
}
