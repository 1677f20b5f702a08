package repocheck

import (
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"strings"
	"testing"
)

// maxFields reflects what a reader can keep in mind. Structs without methods, and options, may have more fields.
const maxFields = 30

// Types outside the tests stay small.
func TestStructSizeLimit(t *testing.T) {
	for _, p := range packages(t) {
		fields := map[string]int{}
		hasMethods := map[string]bool{}
		for _, name := range p.GoFiles {
			fset := token.NewFileSet()
			f, err := parser.ParseFile(fset, p.Dir+string(os.PathSeparator)+name, nil, 0)
			if err != nil {
				t.Fatal(err)
			}

			ast.Inspect(f, func(n ast.Node) bool {
				switch n := n.(type) {
				case *ast.TypeSpec:
					if s, ok := n.Type.(*ast.StructType); ok {
						fields[n.Name.Name] = s.Fields.NumFields()
					}
				case *ast.FuncDecl:
					if n.Recv != nil {
						hasMethods[receiver(n.Recv.List[0].Type)] = true
					}
				}
				return true
			})
		}

		for name := range hasMethods {
			if fields[name] > maxFields && !strings.HasSuffix(name, "Options") {
				t.Errorf("%s: type %s has %d fields, want at most %d", p.ImportPath, name, fields[name], maxFields)
			}
		}
	}
}

func receiver(e ast.Expr) string {
	switch e := e.(type) {
	case *ast.StarExpr:
		return receiver(e.X)
	case *ast.IndexExpr:
		return receiver(e.X)
	case *ast.Ident:
		return e.Name
	}
	return ""
}
