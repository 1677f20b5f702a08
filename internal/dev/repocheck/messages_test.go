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
