package stages

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"io/fs"
	"path"
	"slices"
	"strings"
)

// MarkerPrefix begins the line above a test that lists its markers.
const MarkerPrefix = "//weft:stage "

// Test is a top-level test, with all that it uses from the test files of its directory. Uses are followed by name, so
// a test can seem to use more than it does.
type Test struct {
	Name    string
	File    string // relative to the repository's root
	Markers []string

	uses []*declaration // the first is the test itself
}

// declaration is a top-level declaration in a test file.
type declaration struct {
	file     string
	mentions []string // identifiers, selectors as ".name", and qualified ones also as "package.name"
	literals []string // strings, with their quotes
	required []string // the arguments of netlab.Require, as they are written
}

// Mentions reports whether the test or one of its helpers names an identifier, such as "testenv.Long".
func (t Test) Mentions(name string) bool {
	return slices.ContainsFunc(t.uses, func(d *declaration) bool { return slices.Contains(d.mentions, name) })
}

// Requires reports whether the test's own body passes a prerequisite to netlab.Require.
func (t Test) Requires(need string) bool { return slices.Contains(t.uses[0].required, `"`+need+`"`) }

// reads reports whether the test uses a declaration of a Go file, or has the path of another file in a string.
func (t Test) reads(file string) bool {
	namesFile := func(literal string) bool { return strings.Contains(literal, file) }
	return slices.ContainsFunc(t.uses, func(d *declaration) bool {
		return d.file == file || slices.ContainsFunc(d.literals, namesFile)
	})
}

// FindTests returns the tests of a repository.
func FindTests(repository fs.FS) (tests []Test, err error) {
	err = fs.WalkDir(repository, ".", func(dir string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil || !entry.IsDir():
			return err
		case slices.Contains([]string{".git", "bin", "testdata", "vendor"}, entry.Name()):
			return fs.SkipDir
		}
		found, err := testsIn(repository, dir)
		tests = append(tests, found...)
		return err
	})
	return tests, err
}

func testsIn(repository fs.FS, dir string) (tests []Test, err error) {
	files, err := fs.Glob(repository, path.Join(dir, "*_test.go"))
	if err != nil {
		return nil, err
	}

	byName := map[string][]*declaration{}
	for _, name := range files {
		source, err := fs.ReadFile(repository, name)
		if err != nil {
			return nil, err
		}
		const mode = parser.ParseComments | parser.SkipObjectResolution
		file, err := parser.ParseFile(token.NewFileSet(), name, source, mode)
		if err != nil {
			return nil, err
		}

		markerLines := strings.Count(string(source), "\n//weft:") + strings.Count(string(source), "\n// weft:stage")
		for _, decl := range file.Decls {
			described := describe(name, decl)
			for _, declared := range namesOf(decl) {
				byName[declared] = append(byName[declared], described)
			}
			if f, ok := decl.(*ast.FuncDecl); ok && f.Recv == nil && strings.HasPrefix(f.Name.Name, "Test") {
				test := Test{Name: f.Name.Name, File: name, Markers: markersOf(f), uses: []*declaration{described}}
				tests = append(tests, test)
				markerLines -= min(len(test.Markers), 1)
			}
		}
		if markerLines != 0 {
			return nil, fmt.Errorf("%s: a marker is misspelled, or is not on the line directly above a test", name)
		}
	}

	for i := range tests {
		tests[i].uses = follow(append(tests[i].uses, byName["TestMain"]...), byName)
	}
	return tests, nil
}

// markersOf reads only the last line of a test's comment, as scripts/test.sh does.
func markersOf(test *ast.FuncDecl) []string {
	if test.Doc == nil {
		return nil
	}
	markers, found := strings.CutPrefix(test.Doc.List[len(test.Doc.List)-1].Text, MarkerPrefix)
	if !found {
		return nil
	}
	return strings.Fields(markers)
}

// namesOf returns the names under which other declarations mention a declaration.
func namesOf(decl ast.Decl) (names []string) {
	switch decl := decl.(type) {
	case *ast.FuncDecl:
		if decl.Recv != nil {
			return []string{"." + decl.Name.Name}
		}
		return []string{decl.Name.Name}
	case *ast.GenDecl:
		for _, spec := range decl.Specs {
			switch spec := spec.(type) {
			case *ast.TypeSpec:
				names = append(names, spec.Name.Name)
			case *ast.ValueSpec:
				for _, name := range spec.Names {
					names = append(names, name.Name)
				}
			}
		}
	}
	return names
}

func describe(file string, decl ast.Decl) *declaration {
	d := &declaration{file: file}
	selected := map[*ast.Ident]bool{}
	ast.Inspect(decl, func(node ast.Node) bool {
		switch node := node.(type) {
		case *ast.SelectorExpr:
			selected[node.Sel] = true
			d.mentions = append(d.mentions, "."+node.Sel.Name)
			if qualifier, ok := node.X.(*ast.Ident); ok {
				d.mentions = append(d.mentions, qualifier.Name+"."+node.Sel.Name)
			}
		case *ast.Ident:
			if !selected[node] {
				d.mentions = append(d.mentions, node.Name)
			}
		case *ast.CallExpr:
			if types.ExprString(node.Fun) == "netlab.Require" {
				for _, need := range node.Args {
					d.required = append(d.required, types.ExprString(need))
				}
			}
		case *ast.BasicLit:
			if node.Kind == token.STRING {
				d.literals = append(d.literals, node.Value)
			}
		}
		return true
	})

	slices.Sort(d.mentions)
	d.mentions = slices.Compact(d.mentions)
	return d
}

// follow appends every declaration that the given ones mention, directly or through others.
func follow(uses []*declaration, byName map[string][]*declaration) []*declaration {
	followed := map[string]bool{}
	for i := 0; i < len(uses); i++ {
		for _, name := range uses[i].mentions {
			if len(byName[name]) > 0 && !followed[name] {
				followed[name] = true
				uses = append(uses, byName[name]...)
			}
		}
	}
	return uses
}
