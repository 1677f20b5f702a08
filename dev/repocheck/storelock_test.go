package repocheck

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// In router/attach, only store.with touches the store's lock and the data that it guards. A transaction must not use
// the store again, because it would deadlock.
func TestOnlyTheAttachStoreTouchesItsLock(t *testing.T) {
	paths, err := filepath.Glob(filepath.Join("..", "..", "router", "attach", "*.go"))
	if err != nil || len(paths) == 0 {
		t.Fatalf("found %d files: %v", len(paths), err)
	}

	for _, path := range paths {
		if strings.HasSuffix(path, "_test.go") {
			continue
		}
		for _, problem := range storeMisuses(t, path, nil) {
			t.Error(problem)
		}
	}
}

func TestStoreMisusesAreRecognized(t *testing.T) {
	for declaration, want := range map[string]int{
		"func (s *store) with(f func(*storeTx)) { s.txMu.Lock(); f(&s.txData) }": 0,
		"func (s *stranded) f() { s.mu.Lock() }":                                 0,
		"func f() { cs.store.with(func(tx *storeTx) { tx.owner(a) }) }":          0,
		"func f() { cs.store.txMu.Lock() }":                                      1,
		"func f() { _ = cs.store.txData.attached }":                              1,
		"func f() { s := cs.store; s.txMu.Lock() }":                              1,
		"func (s *store) get() { s.txMu.Lock() }":                                1,
		"func f() { cs.store.with(func(*storeTx) { cs.store.get(k) }) }":         1,
		"func f(tx *storeTx) { cs.store.get(k) }":                                1,
	} {
		got := storeMisuses(t, "example.go", "package p; "+declaration)
		if len(got) != want {
			t.Errorf("%s: got %q, want %d problems", declaration, got, want)
		}
	}
}

// storeMisuses lists the problems of a file. A nil source is read from the path. The check for deadlocks is syntactic,
// and does not follow calls: a store is a field named store, or a receiver or parameter of type *store.
func storeMisuses(t *testing.T, path string, source any) (problems []string) {
	t.Helper()
	fset := token.NewFileSet()
	file, err := parser.ParseFile(fset, path, source, parser.SkipObjectResolution)
	if err != nil {
		t.Fatal(err)
	}

	for _, decl := range file.Decls {
		f, ok := decl.(*ast.FuncDecl)
		if !ok {
			continue
		}
		receivers := namesOfType(f.Recv, "*store")
		if f.Name.Name == "with" && len(receivers) > 0 {
			continue
		}

		stores := slices.Concat(receivers, namesOfType(f.Type.Params, "*store"))
		ast.PreorderStack(f, nil, func(n ast.Node, stack []ast.Node) bool {
			use, ok := n.(*ast.SelectorExpr)
			if !ok {
				return true
			}
			base, at := types.ExprString(use.X), fset.Position(use.Pos())
			isStore := strings.HasSuffix(base, ".store") || slices.Contains(stores, base)
			switch {
			case use.Sel.Name == "txMu" || use.Sel.Name == "txData":
				problems = append(problems, fmt.Sprintf("%v: use store.with instead", at))
			case isStore && slices.ContainsFunc(stack, takesStoreTx):
				problems = append(problems, fmt.Sprintf("%v: the store is already locked here; use the storeTx", at))
			}
			return true
		})
	}
	return problems
}

// takesStoreTx reports whether n is a function that runs under the store's lock.
func takesStoreTx(n ast.Node) bool {
	switch f := n.(type) {
	case *ast.FuncDecl:
		return len(namesOfType(f.Type.Params, "*storeTx")) > 0
	case *ast.FuncLit:
		return len(namesOfType(f.Type.Params, "*storeTx")) > 0
	}
	return false
}

// namesOfType returns the names of the receivers or parameters of a type, with "_" for an unnamed one.
func namesOfType(fields *ast.FieldList, typeName string) (names []string) {
	if fields == nil {
		return nil
	}

	for _, field := range fields.List {
		if types.ExprString(field.Type) != typeName {
			continue
		}
		if len(field.Names) == 0 {
			names = append(names, "_")
		}
		for _, name := range field.Names {
			names = append(names, name.Name)
		}
	}
	return names
}
