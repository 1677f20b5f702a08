package repocheck

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// Each line does one thing, in tests too. `make lint` runs this test.
func TestNoPackedStatements(t *testing.T) {
	checked := 0
	err := filepath.WalkDir(filepath.Join("..", ".."), func(path string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if entry.IsDir() && slices.Contains([]string{".git", "bin", "dist"}, entry.Name()) {
			return filepath.SkipDir
		}
		if !strings.HasSuffix(path, ".go") {
			return nil
		}

		checked++
		for _, problem := range packedStatements(t, path, nil) {
			t.Error(problem)
		}
		return nil
	})
	if err != nil || checked == 0 {
		t.Fatalf("checked %d files: %v", checked, err)
	}
}

func TestPackedStatementsAreRecognized(t *testing.T) {
	for statement, want := range map[string]int{
		"if err := f(); err != nil {}":    0,
		"if v, ok = m[k]; ok && v > 0 {}": 0,
		"if s.n = f(); s.n > 0 {}":        0,
		"if a || (b && c) {}":             0,
		"if f(); ok {}":                   1,
		"if n++; n > 1 {}":                1,
		"if n += 2; n > 1 {}":             1,
		"if m[k] = 2; ok {}":              1,
		"if v := f(); ok {}":              1,
		"if a {} else if v = f(); ok {}":  1,
		"x = a || b && c":                 1,
		"if a && b || c && d {}":          2,
		"if left = left || a && b; ok {}": 2,
	} {
		got := packedStatements(t, "example.go", "package p; func _() { "+statement+" }")
		if len(got) != want {
			t.Errorf("%s: got %q, want %d problems", statement, got, want)
		}
	}
}

// packedStatements lists the problems of a file. A nil source is read from the path.
func packedStatements(t *testing.T, path string, source any) (problems []string) {
	t.Helper()
	fset := token.NewFileSet()
	file, err := parser.ParseFile(fset, path, source, parser.SkipObjectResolution)
	if err != nil {
		t.Fatal(err)
	}

	report := func(n ast.Node, text string) {
		problems = append(problems, fmt.Sprintf("%v: %s", fset.Position(n.Pos()), text))
	}
	ast.Inspect(file, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.IfStmt:
			if n.Init != nil && !testsItsInit(n) {
				report(n, "the condition does not test what the init clause assigns: move it to its own line")
			}
		case *ast.BinaryExpr:
			for _, operand := range []ast.Expr{n.X, n.Y} {
				inner, ok := operand.(*ast.BinaryExpr)
				if ok && n.Op == token.LOR && inner.Op == token.LAND {
					report(inner, "&& within || without parentheses: name the condition")
				}
			}
		}
		return true
	})
	return problems
}

// testsItsInit reports whether the init clause is a plain assignment to something that the condition reads.
func testsItsInit(s *ast.IfStmt) (found bool) {
	init, ok := s.Init.(*ast.AssignStmt)
	if !ok || (init.Tok != token.DEFINE && init.Tok != token.ASSIGN) {
		return false
	}
	var assigned []string
	for _, target := range init.Lhs {
		assigned = append(assigned, types.ExprString(target))
	}

	ast.Inspect(s.Cond, func(n ast.Node) bool {
		if e, ok := n.(ast.Expr); ok && slices.Contains(assigned, types.ExprString(e)) {
			found = true
		}
		return !found
	})
	return found
}
