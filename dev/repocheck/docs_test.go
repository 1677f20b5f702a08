package repocheck

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// repository returns the contents of all Go and Markdown files, keyed by their paths from the root.
func repository(t *testing.T) map[string]string {
	t.Helper()
	files := map[string]string{}
	root := os.DirFS(filepath.Join("..", ".."))
	err := fs.WalkDir(root, ".", func(path string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case d.IsDir() && slices.Contains([]string{".git", "bin", "dist", "shared"}, path):
			return fs.SkipDir
		case d.IsDir() || (!strings.HasSuffix(path, ".go") && !strings.HasSuffix(path, ".md")):
			return nil
		}

		b, err := fs.ReadFile(root, path)
		files[path] = string(b)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return files
}

var (
	quoted = regexp.MustCompile("`([^`\n]+)`")
	goFile = regexp.MustCompile(`^[a-z0-9/_]+\.go$`)
	// goName matches a function, method, constant or type as the docs write it: Router.pass, makePlan, TestModel.
	goName  = regexp.MustCompile(`^(?:\w+\.)?(\w*[a-z][A-Z]\w*|[A-Z][a-z]+)$|^\w+\.([a-z]\w*)$`)
	link    = regexp.MustCompile(`\]\(([^):\s]*)\)`)
	heading = regexp.MustCompile(`(?m)^#+ +(.+)$`)
	noSlug  = regexp.MustCompile(`[^\p{L}\p{N}_ -]`)
	fenced  = regexp.MustCompile("(?ms)^ *```.*?^ *```")
)

// After a file or identifier is renamed or moved, this test reports the pages that still mention it.
func TestIdentifiersInDocsExist(t *testing.T) {
	files := repository(t)
	isPackage := map[string]bool{}
	for _, p := range packages(t) {
		isPackage[strings.TrimPrefix(p.ImportPath, "weft/")] = true
	}

	for _, page := range []string{"ARCHITECTURE.md", "SECURITY.md", "docs/design.md", "docs/wire.md"} {
		for line := range strings.Lines(files[page]) {
			var paths, names []string
			for _, q := range quoted.FindAllStringSubmatch(line, -1) {
				switch s := q[1]; {
				case goFile.MatchString(s):
					paths = append(paths, s)
					if files[s] == "" {
						t.Errorf("%s: there is no %s", page, s)
					}
				case isPackage[s]:
					paths = append(paths, s+"/")
				case goName.MatchString(s):
					names = append(names, s)
				}
			}

			for _, n := range names {
				if !declared(files, n, paths) {
					t.Errorf("%s: %s is not declared in %v (none: in any file)", page, n, paths)
				}
			}
		}
	}
}

// declared looks for a declaration of name in the files or packages that its line mentions, or in all files if the
// line mentions none.
func declared(files map[string]string, name string, in []string) bool {
	of, name, method := strings.Cut(name, ".")
	declaration := regexp.MustCompile(`(?m)^(func |\t*(const |var |type )?)` + of + `\b`)
	if method {
		declaration = regexp.MustCompile(`(?m)^func \(\w+ \*?` + of + `\) ` + name + `\b`)
	}

	for path, text := range files {
		if !strings.HasSuffix(path, ".go") || !strings.Contains(text, of) {
			continue
		}
		here := len(in) == 0
		for _, p := range in {
			here = here || path == p || (strings.HasSuffix(p, "/") && filepath.Dir(path)+"/" == p)
		}
		if here && declaration.MatchString(text) {
			return true
		}
	}
	return false
}

// hasAnchor reports whether a page has the anchor, as a heading or as an HTML tag.
func hasAnchor(page, anchor string) bool {
	// A comment in a code block looks like a heading.
	prose := fenced.ReplaceAllString(page, "")
	for _, h := range heading.FindAllStringSubmatch(prose, -1) {
		slug := strings.ReplaceAll(noSlug.ReplaceAllString(strings.ToLower(h[1]), ""), " ", "-")
		if slug == anchor {
			return true
		}
	}
	return strings.Contains(prose, `<a id="`+anchor+`"></a>`)
}

func TestHasAnchor(t *testing.T) {
	const page = "# Roll back to 0.13.0\n\n<a id=\"moved\"></a>\nText.\n\n```sh\n# comment\n```\n\n## The `weft` network\n"
	for anchor, want := range map[string]bool{
		"roll-back-to-0130": true,
		"the-weft-network":  true,
		"moved":             true,
		"roll-back":         false,
		"comment":           false,
	} {
		if got := hasAnchor(page, anchor); got != want {
			t.Errorf("hasAnchor(%q) = %v, want %v", anchor, got, want)
		}
	}
}

func TestMarkdownLinksResolve(t *testing.T) {
	files := repository(t)
	for page, text := range files {
		if !strings.HasSuffix(page, ".md") {
			continue
		}
		for _, match := range link.FindAllStringSubmatch(text, -1) {
			path, section, _ := strings.Cut(match[1], "#")
			target := page
			if path != "" {
				target = filepath.Join(filepath.Dir(page), path)
			}
			if _, err := os.Stat(filepath.Join("..", "..", target)); err != nil {
				t.Errorf("%s links to %s: %v", page, match[1], err)
				continue
			}

			if section != "" && !hasAnchor(files[target], section) {
				t.Errorf("%s links to %s, and %s has no such heading or anchor", page, match[1], target)
			}
		}
	}
}

// These mistakes do harm only with programs that are newer than those of the test hosts.
func TestManualAvoidsHarmfulAdvice(t *testing.T) {
	files := repository(t)
	for _, mistake := range []struct{ suffix, pattern, harm string }{
		{".md", `wg-quick (up|down) +(\./|[\w-]+\.conf)`, "Ubuntu's AppArmor lets wg-quick read only /etc/wireguard"},
		{"/podman.md", "`deploy: \\{replicas: 0\\}`", "podman-compose 1.6 starts that service without `scale: 0`"},
	} {
		pattern := regexp.MustCompile(mistake.pattern)
		for name, text := range files {
			if strings.HasSuffix(name, mistake.suffix) && pattern.MatchString(text) {
				t.Errorf("%s advises %s, but %s", name, pattern.FindString(text), mistake.harm)
			}
		}
	}
}
