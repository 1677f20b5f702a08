package guards

import (
	"bytes"
	"cmp"
	"fmt"
	"go/ast"
	"go/parser"
	"go/printer"
	"go/token"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

const root = "../.."

// group is a list of guards that the tests of one package cover.
type group struct {
	name string
	dir  string // of that package
	rows []row
}

// row describes a guard, its removal, and the test that must then fail.
type row struct {
	name string
	// in is the function or method that has the guard. If it is not in the group's package, its directory comes first,
	// as in "mesh/secret.Admits".
	in string
	// code is an expression or a statement that occurs once in that function. Comments and spaces are ignored, and
	// a final "…" stands for the rest of it.
	code string
	// with replaces it. An empty one skips a statement. Of two expressions, both are always evaluated, so the
	// replacement must have no side effect.
	with string
	test string // may name a subtest
}

// selector is the environment variable that names the rows whose guards are removed.
const selector = "WEFT_WITHOUT_GUARD"

// switches is added to each edited package.
const switches = `package %s

import (
	"os"
	"slices"
	"strings"
)

var removedGuards = strings.Fields(os.Getenv("` + selector + `"))

func isRemoved(name string) bool { return slices.Contains(removedGuards, name) }

func unlessRemoved[T any](name string, replacement, original T) T {
	if isRemoved(name) {
		return replacement
	}
	return original
}
`

// sources holds the parsed files of each directory, without comments.
type sources struct {
	positions *token.FileSet
	dirs      map[string][]*ast.File
}

func newSources() *sources { return &sources{token.NewFileSet(), map[string][]*ast.File{}} }

// functions returns the functions and methods of a name in a directory, either in its tests or in its other files.
func (s *sources) functions(dir, name string, tests bool) (found []*ast.FuncDecl, err error) {
	if err := s.parse(dir); err != nil {
		return nil, err
	}

	for _, file := range s.dirs[dir] {
		if strings.HasSuffix(s.positions.File(file.Pos()).Name(), "_test.go") != tests {
			continue
		}
		for _, d := range file.Decls {
			if f, ok := d.(*ast.FuncDecl); ok && f.Name.Name == name {
				found = append(found, f)
			}
		}
	}
	return found, nil
}

func (s *sources) parse(dir string) error {
	if s.dirs[dir] != nil {
		return nil
	}

	absolute, err := filepath.Abs(filepath.Join(root, dir))
	if err != nil {
		return err
	}
	entries, err := os.ReadDir(absolute)
	if err != nil {
		return err
	}

	for _, e := range entries {
		if filepath.Ext(e.Name()) != ".go" {
			continue
		}
		file, err := parser.ParseFile(s.positions, filepath.Join(absolute, e.Name()), nil, parser.SkipObjectResolution)
		if err != nil {
			return err
		}
		s.dirs[dir] = append(s.dirs[dir], file)
	}
	return nil
}

// find returns the code that a row edits.
func (s *sources) find(g group, r row) (ast.Node, error) {
	dir, name, elsewhere := strings.Cut(r.in, ".")
	if !elsewhere {
		dir, name = g.dir, r.in
	}
	functions, err := s.functions(dir, name, false)
	if err != nil {
		return nil, err
	}

	var found []ast.Node
	for _, f := range functions {
		for n := range ast.Preorder(f.Body) {
			if s.matches(n, r) {
				found = append(found, n)
			}
		}
	}
	if len(found) != 1 {
		return nil, fmt.Errorf("function %s in %s has %q %d times, want once: update the row", name, dir, r.code, len(found))
	}
	return found[0], nil
}

func (s *sources) matches(n ast.Node, r row) bool {
	_, isExpression := n.(ast.Expr)
	_, isCallStatement := n.(*ast.ExprStmt) // it has the same text as its expression
	if (isExpression && r.with == skip) || (isCallStatement && r.with != skip) {
		return false
	}

	var text bytes.Buffer
	// Printing fails for a part of a node, such as a field.
	if printer.Fprint(&text, s.positions, n) != nil {
		return false
	}
	if start, ok := strings.CutSuffix(r.code, "…"); ok {
		return strings.HasPrefix(withoutSpaces(text.String()), withoutSpaces(start))
	}
	return withoutSpaces(text.String()) == withoutSpaces(r.code)
}

func withoutSpaces(text string) string { return strings.Join(strings.Fields(text), "") }

// insertion is text to add to a file. Of those at one offset, the one with the lowest rank comes first.
type insertion struct {
	offset, rank int
	text         string
}

// edit returns the files that differ in a group's build, by path. Edits only insert text, so they may be nested.
func (s *sources) edit(g group) (map[string]string, error) {
	insertions := map[string][]insertion{}
	for _, r := range g.rows {
		n, err := s.find(g, r)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", r.name, err)
		}

		start, end := s.positions.Position(n.Pos()), s.positions.Position(n.End())
		before, after := fmt.Sprintf("unlessRemoved(%q, %s, ", r.name, r.with), ")"
		size := end.Offset - start.Offset
		if _, ok := n.(ast.Stmt); ok {
			before, after = fmt.Sprintf("if isRemoved(%q) { %s } else { ", r.name, r.with), " }"
			size++ // a statement encloses an expression with the same text
		}
		insertions[start.Filename] = append(insertions[start.Filename],
			insertion{start.Offset, -size, before}, insertion{end.Offset, size, after})
	}

	files := map[string]string{}
	for path, list := range insertions {
		text, err := os.ReadFile(path)
		if err != nil {
			return nil, err
		}
		file, err := parser.ParseFile(token.NewFileSet(), path, text, parser.PackageClauseOnly)
		if err != nil {
			return nil, err
		}
		files[path] = insert(text, list)
		files[filepath.Join(filepath.Dir(path), "guardswitches.go")] = fmt.Sprintf(switches, file.Name.Name)
	}
	return files, nil
}

func insert(text []byte, list []insertion) string {
	slices.SortStableFunc(list, func(a, b insertion) int { return cmp.Or(a.offset-b.offset, a.rank-b.rank) })
	for _, i := range slices.Backward(list) {
		text = slices.Insert(text, i.offset, []byte(i.text)...)
	}
	return string(text)
}
