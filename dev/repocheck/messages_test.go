package repocheck

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

var pageLink = regexp.MustCompile(`docs/[a-z0-9/.-]+\.md(#[a-z0-9-]+)?`)

// resolves reports whether a link from the repository's root names a page, and an anchor of that page if it has one.
func resolves(files map[string]string, link string) bool {
	page, anchor, _ := strings.Cut(link, "#")
	text, exists := files[page]
	return exists && (anchor == "" || hasAnchor(text, anchor))
}

// Every page that a message or comment refers to exists, and so does the anchor if the reference has one.
func TestDocReferencesInCodeExist(t *testing.T) {
	files := repository(t)
	for path, text := range files {
		if !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") {
			continue
		}
		for _, link := range pageLink.FindAllString(text, -1) {
			if !resolves(files, link) {
				t.Errorf("%s refers to %s, which does not exist", path, link)
			}
		}
	}
}

// Earlier releases still run in mixed meshes, and their messages stay in logs, so what they link to must not vanish.
func TestLinksOfReleasesResolve(t *testing.T) {
	list, err := os.ReadFile(filepath.Join("testdata", "printed-links.txt"))
	if err != nil {
		t.Fatal(err)
	}

	files := repository(t)
	for line := range strings.Lines(string(list)) {
		link := strings.TrimSpace(line)
		if link == "" || link[0] == '#' {
			continue
		}
		if !resolves(files, link) {
			t.Errorf(`a release prints %s: keep that page, with the heading or an <a id="…"></a> in its place`, link)
		}
	}
}
