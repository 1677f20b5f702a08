package repocheck

import (
	"os"
	"path"
	"slices"
	"strings"
	"testing"

	"weft/dev/stages"
)

// CI skips a long test and a benchmark, so such a test would never run unless a long stage selected it.
func TestEveryTestHasAStage(t *testing.T) {
	tests, err := stages.FindTests(os.DirFS("../.."))
	if err != nil {
		t.Fatal(err)
	}
	script, err := os.ReadFile("../../scripts/long-stages.sh")
	if err != nil {
		t.Fatal(err)
	}

	// These markers select tests that run with WEFT_LONG.
	long := []string{
		"ipam", "guards", "hints", "failures", "quick-start", "variants", "checkpoints", "docker-load", "orchestrators",
		"arm", "firewall", "timing",
	}
	others := []string{"any-docker", "projects", "kernel-hosts", "kernel-nat", "kernel-access", "kernel-features"}
	known := slices.Concat(stages.CIMarkers, long, others)
	isLong := func(marker string) bool { return slices.Contains(long, marker) }

	for _, test := range tests {
		where := test.File + ": " + test.Name
		for _, marker := range test.Markers {
			if !slices.Contains(known, marker) {
				t.Errorf("%s has the marker %q, want one of %q", where, marker, known)
			}
		}

		if test.Mentions("testenv.Long") && !slices.ContainsFunc(test.Markers, isLong) {
			t.Errorf("%s calls testenv.Long, so it needs a line %q with one of %q", where, stages.MarkerPrefix, long)
		}
		if test.Mentions("testenv.Bench") && !strings.HasSuffix(test.Name, "Bench") {
			t.Errorf("%s calls testenv.Bench, so its name must end in Bench for the stage bench-smoke", where)
		}
		acceptsAnyDocker := path.Dir(test.File) == "integration" && test.Requires("docker")
		if acceptsAnyDocker && !slices.Contains(test.Markers, "any-docker") {
			t.Errorf("%s accepts any release of Docker, so it needs the marker any-docker", where)
		}
	}

	for _, stage := range stages.All {
		hasCommands := strings.Contains(string(script), "\t"+stage.Name+")") ||
			strings.Contains(string(script), "\t"+strings.Split(stage.Name, "-")[0]+"-*)")
		if !hasCommands {
			t.Errorf("scripts/long-stages.sh lacks the stage %s", stage.Name)
		}
	}
}
