package docker

import (
	"encoding/json"
	"slices"
	"testing"

	"github.com/moby/moby/client"
)

func TestVolumes(t *testing.T) {
	const mounts = `{"Mounts": [
		{"Type": "volume", "Driver": "local", "RW": true, "Destination": "/var/lib/db"},
		{"Type": "volume", "Driver": "local", "RW": true, "Destination": "/data"},
		{"Type": "volume", "Driver": "local", "Destination": "/read-only"},
		{"Type": "volume", "Driver": "ceph", "RW": true, "Destination": "/shared"},
		{"Type": "bind", "RW": true, "Destination": "/var/run/docker.sock"}]}`
	var r client.ContainerInspectResult
	if err := json.Unmarshal([]byte(mounts), &r.Container); err != nil {
		t.Fatal(err)
	}

	if got, want := fromInspect(r).Volumes, []string{"/data", "/var/lib/db"}; !slices.Equal(got, want) {
		t.Errorf("Volumes = %v, want %v", got, want)
	}
}
