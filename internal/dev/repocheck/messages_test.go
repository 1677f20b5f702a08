package repocheck

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

var pageLink = regexp.MustCompile(`docs/[a-z0-9-]+\.md(#[a-z0-9-]+)?`)

// Every page that a message or comment refers to exists, and so does the heading if the reference has an anchor.
func TestDocReferencesInCodeExist(t *testing.T) {
	for _, p := range packages(t) {
		for _, f := range p.GoFiles {
			src, err := os.ReadFile(filepath.Join(p.Dir, f))
			if err != nil {
				t.Fatal(err)
			}

			for _, link := range pageLink.FindAllString(string(src), -1) {
				path, anchor, _ := strings.Cut(link, "#")
				text, err := os.ReadFile(filepath.Join("..", "..", "..", path))
				title := "# " + strings.ReplaceAll(anchor, "-", " ") + "\n"
				if err != nil || (anchor != "" && !strings.Contains(strings.ToLower(string(text)), title)) {
					t.Errorf("%s/%s refers to %s, which does not exist", p.ImportPath, f, link)
				}
			}
		}
	}
}

// Earlier releases print links to headings that have been renamed since. Such releases still run in mixed meshes, so
// each page keeps the old name as an HTML anchor.
func TestAnchorsOfEarlierReleasesExist(t *testing.T) {
	files := repository(t)
	for _, printed := range []struct{ releases, page, anchor string }{
		{"0.2.0", "docs/addresses.md", "networks-that-have-the-same-addresses"},
		{"0.2.0", "docs/operations.md", "a-mesh-that-has-had-many-hosts"},
		{"0.2.0", "docs/paths.md", "what-helps"},
		{"0.3.0 to 0.5.0", "docs/operations.md", "oplog-compaction"},
	} {
		t.Run(printed.anchor, func(t *testing.T) {
			tag := `<a id="` + printed.anchor + `"></a>`
			if !strings.Contains(files[printed.page], tag) {
				t.Errorf("%s lacks %s, to which weft %s links", printed.page, tag, printed.releases)
			}
		})
	}
}
