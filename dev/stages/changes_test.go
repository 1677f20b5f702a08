package stages

import (
	"slices"
	"strings"
	"testing"
	"testing/fstest"
)

func repository(files map[string]string) fstest.MapFS {
	tree := fstest.MapFS{}
	for name, source := range files {
		tree[name] = &fstest.MapFile{Data: []byte("package integration\n\n" + source)}
	}
	return tree
}

func TestStagesOfAChange(t *testing.T) {
	tests, err := FindTests(repository(map[string]string{
		"integration/guide_test.go": "//weft:stage quick-start\nfunc TestGuide() { follow(\n\"docs/expose.md\") }",
		"integration/arm_test.go":   "//weft:stage arm\nfunc TestARM() { lab.boot() }",
		"integration/ci_test.go":    "func TestInCI() { follow(\"docs/names.md\") }",
		"integration/page_test.go":  "func follow() { lab.boot() }",
		"integration/lab_test.go":   "func (l Lab) boot() {}",
	}))
	if err != nil {
		t.Fatal(err)
	}
	tree := Tree{Tests: tests, Imports: map[string][]string{"mesh": {"mesh", "peer"}, "ipam": {"ipam"}}}

	var everything []string
	for _, stage := range All {
		everything = append(everything, stage.Name)
	}
	for file, want := range map[string][]string{
		"go.sum":                      everything,
		"internal/new/new.go":         everything,
		"scripts/test.sh":             everything,
		"CHANGELOG.md":                nil,
		"docs/names.md":               nil,
		"docs/expose.md":              {"quick-start"},
		"integration/ci_test.go":      nil,
		"integration/page_test.go":    {"quick-start"},
		"integration/lab_test.go":     {"quick-start", "arm"},
		"integration/deleted_test.go": strings.Fields(areas["integration/"]),
		"packaging/weft.service":      strings.Fields(packages),
		"router/expose/port.go":       strings.Fields(outside),
		"router/expose/port_test.go":  {"guards", "hints", "fuzz-long", "fresh-trixie"},
		"router/wiring.go":            strings.Fields(wholeBinary),
		"peer/key.go":                 strings.Fields(tunnels + " mesh"),
		"ipam/testdata/stories/a.txt": strings.Fields(addresses + " ipam"),
	} {
		var got []string
		for _, stage := range All {
			if tree.NeededBy(stage, []string{file}) == file {
				got = append(got, stage.Name)
			}
		}
		if !slices.Equal(slices.Sorted(slices.Values(got)), slices.Sorted(slices.Values(want))) {
			t.Errorf("a change to %s needs %q, want %q", file, got, want)
		}
	}
}

func TestAreasNameStages(t *testing.T) {
	for prefix, names := range areas {
		for name := range strings.FieldsSeq(names) {
			if !slices.ContainsFunc(All, func(s Stage) bool { return s.Name == name && s.Packages == nil }) {
				t.Errorf("the area %s names %q, which is no stage that areas select", prefix, name)
			}
		}
	}
}

func TestMisplacedMarkerIsRefused(t *testing.T) {
	for _, source := range []string{
		"//weft:stage arm\n\nfunc TestA() {}",
		"//weft:stage arm\n// TestA does something.\nfunc TestA() {}",
		"// weft:stage arm\nfunc TestA() {}",
		"//weft:stages arm\nfunc TestA() {}",
		"//weft:stage arm\nfunc helper() {}",
	} {
		if _, err := FindTests(repository(map[string]string{"a_test.go": source})); err == nil {
			t.Errorf("FindTests accepted:\n%s", source)
		}
	}
}
