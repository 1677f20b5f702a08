package repocheck

import (
	"cmp"
	"go/ast"
	"go/importer"
	"go/parser"
	"go/token"
	"go/types"
	"io"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
)

// Without a tag, encoding/json takes a field's key from its Go name, and ignores the old key after a rename. A stored
// attachment or another host's message would then lose that field silently.
func TestEncodedFieldsHaveTags(t *testing.T) {
	fset := token.NewFileSet()
	for _, field := range untaggedFields(typeCheckProduct(t, fset)) {
		t.Errorf("%v: %s may be encoded as JSON, so name its key in a tag", fset.Position(field.Pos()), field.Name())
	}
}

func TestUntaggedFieldsAreFound(t *testing.T) {
	const source = `package sample

type tagged struct {
	Named   int ` + "`json:\"named\"`" + `
	Skipped struct{ BelowSkipped int } ` + "`json:\"-\"`" + `
	Options int ` + "`json:\",omitempty\"`" + `
	List    []*struct{ Nested int } ` + "`json:\"list\"`" + `
	Text    text ` + "`json:\"text\"`" + `
	embedded
	private int
}
type embedded struct{ Promoted int }
type text struct{ BelowMarshaler int }

func (text) MarshalText() ([]byte, error) { return nil, nil }

func store(value any)      {}
func logf(values ...any)   {}
func load[T any]() (v T)   { store(&v); return v }
func first[T any](l []T) T { return l[0] }

func handle() (any, error) {
	store(tagged{})
	store(map[string]any{"key": struct{ InMap int }{}})
	logf(struct{ Logged int }{})
	load[struct{ Loaded int }]()
	first([]struct{ Listed int }{})
	return struct{ Returned int }{}, nil
}
`
	fset := token.NewFileSet()
	file, err := parser.ParseFile(fset, "sample.go", source, 0)
	if err != nil {
		t.Fatal(err)
	}

	var got []string
	for _, field := range untaggedFields([]typedPackage{typeCheck(t, fset, "weft/sample", []*ast.File{file}, nil)}) {
		got = append(got, field.Name())
	}
	slices.Sort(got)
	if want := []string{"InMap", "Loaded", "Nested", "Options", "Promoted", "Returned"}; !slices.Equal(got, want) {
		t.Errorf("found the fields %q, want %q", got, want)
	}
}

type typedPackage struct {
	types *types.Package
	info  *types.Info
	files []*ast.File
}

type importerFunc func(path string) (*types.Package, error)

func (f importerFunc) Import(path string) (*types.Package, error) { return f(path) }

// typeCheckProduct checks the packages of the product's programs from source, each after those that it imports. The
// types of other modules come from the build cache.
func typeCheckProduct(t *testing.T, fset *token.FileSet) (product []typedPackage) {
	exportFiles := map[string]string{}
	external := importer.ForCompiler(fset, "gc", func(path string) (io.ReadCloser, error) { return os.Open(exportFiles[path]) })
	checked := map[string]*types.Package{}
	imports := importerFunc(func(path string) (*types.Package, error) {
		if p, ok := checked[path]; ok {
			return p, nil
		}
		return external.Import(path)
	})

	for _, p := range listPackages(t, "-deps", "-export", "weft/cmd/...") {
		if !within(p.ImportPath, "weft") {
			exportFiles[p.ImportPath] = p.Export
			continue
		}

		var files []*ast.File
		for _, name := range p.GoFiles {
			file, err := parser.ParseFile(fset, filepath.Join(p.Dir, name), nil, parser.SkipObjectResolution)
			if err != nil {
				t.Fatal(err)
			}
			files = append(files, file)
		}
		typed := typeCheck(t, fset, p.ImportPath, files, imports)
		checked[p.ImportPath] = typed.types
		product = append(product, typed)
	}
	return product
}

func typeCheck(t *testing.T, fset *token.FileSet, path string, files []*ast.File, imports types.Importer) typedPackage {
	info := &types.Info{
		Types:     map[ast.Expr]types.TypeAndValue{},
		Defs:      map[*ast.Ident]types.Object{},
		Uses:      map[*ast.Ident]types.Object{},
		Instances: map[*ast.Ident]types.Instance{},
	}
	checked, err := (&types.Config{Importer: imports}).Check(path, fset, files, info)
	if err != nil {
		t.Fatal(err)
	}
	return typedPackage{types: checked, info: info, files: files}
}

// untaggedFields returns the fields that may be encoded under their Go name.
//
// The product has many wrappers around encoding/json, and all take or return the type any. So a value counts as
// encoded once it is converted to that type, except in a call of a library that does not encode, or in the variadic
// arguments that fmt and slog take.
func untaggedFields(product []typedPackage) []*types.Var {
	search := tagSearch{seen: map[types.Type]bool{}}
	for _, p := range product {
		for _, file := range p.files {
			ast.PreorderStack(file, nil, func(node ast.Node, stack []ast.Node) bool {
				for _, value := range convertedToAny(p.info, node, stack) {
					search.visit(p.info.TypeOf(value))
				}
				return true
			})
		}
	}

	// If a type parameter is encoded, so is each of its arguments, which can be a type parameter in turn.
	for known := -1; known != len(search.seen); {
		known = len(search.seen)
		for _, p := range product {
			for name, instance := range p.info.Instances {
				search.visitTypeArguments(p.info.Uses[name], instance.TypeArgs)
			}
		}
	}
	return search.untagged
}

// convertedToAny returns the values that a node converts to the type any. The stack holds the node's ancestors.
func convertedToAny(info *types.Info, node ast.Node, stack []ast.Node) (values []ast.Expr) {
	convert := func(value ast.Expr, to types.Type) {
		if to == nil {
			return
		}
		if target, ok := types.Unalias(to).(*types.Interface); ok && target.Empty() {
			values = append(values, value)
		}
	}

	switch node := node.(type) {
	case *ast.CallExpr:
		signature, ok := info.TypeOf(node.Fun).Underlying().(*types.Signature)
		if !ok || !mayEncode(info, node) {
			return nil
		}
		// The type of a variadic parameter is a slice, which convert ignores.
		for i, arg := range node.Args[:min(len(node.Args), signature.Params().Len())] {
			convert(arg, signature.Params().At(i).Type())
		}
	case *ast.ReturnStmt:
		results := enclosingSignature(info, stack).Results()
		for i, result := range node.Results {
			convert(result, results.At(i).Type())
		}
	case *ast.AssignStmt:
		for i, value := range node.Rhs {
			convert(value, info.TypeOf(node.Lhs[i]))
		}
	case *ast.CompositeLit:
		for i, element := range node.Elts {
			convert(elementOf(info, node, i, element))
		}
	}
	return values
}

// mayEncode reports whether a call goes to the product's own code or to encoding/json.
func mayEncode(info *types.Info, call *ast.CallExpr) bool {
	selector, ok := call.Fun.(*ast.SelectorExpr)
	if !ok {
		return !info.Types[call.Fun].IsBuiltin()
	}
	owner := info.Uses[selector.Sel].Pkg()
	return owner != nil && within(owner.Path(), "weft", "encoding/json")
}

func enclosingSignature(info *types.Info, stack []ast.Node) *types.Signature {
	for _, node := range slices.Backward(stack) {
		switch function := node.(type) {
		case *ast.FuncLit:
			return info.TypeOf(function).(*types.Signature)
		case *ast.FuncDecl:
			return info.TypeOf(function.Name).(*types.Signature)
		}
	}
	return nil
}

// elementOf returns the value of a literal's element number i, and the type of the place that receives it.
func elementOf(info *types.Info, literal *ast.CompositeLit, i int, element ast.Expr) (ast.Expr, types.Type) {
	pair, isKeyed := element.(*ast.KeyValueExpr)
	if isKeyed {
		element = pair.Value
	}

	switch container := info.TypeOf(literal).Underlying().(type) {
	case *types.Struct:
		if isKeyed {
			return element, info.TypeOf(pair.Key)
		}
		return element, container.Field(i).Type()
	case *types.Map:
		return element, container.Elem()
	}
	return element, nil
}

// tagSearch collects the untagged fields below the types that it visits.
type tagSearch struct {
	seen     map[types.Type]bool
	untagged []*types.Var
}

func (s *tagSearch) visit(t types.Type) {
	t = types.Unalias(t)
	if s.seen[t] || hasOwnEncoding(t) {
		return
	}
	s.seen[t] = true

	switch t := t.Underlying().(type) {
	case *types.Struct:
		for i := range t.NumFields() {
			// UPnP decodes XML through the same kind of wrapper.
			tag := reflect.StructTag(t.Tag(i))
			s.visitField(t.Field(i), cmp.Or(tag.Get("json"), tag.Get("xml")))
		}
	case *types.Tuple:
		s.visit(t.At(0).Type())
	case interface{ Elem() types.Type }:
		s.visit(t.Elem())
	}
}

func (s *tagSearch) visitField(field *types.Var, tag string) {
	isEncoded := tag != "-" && (field.Exported() || field.Embedded())
	if !isEncoded || !within(field.Pkg().Path(), "weft") {
		return
	}
	s.visit(field.Type())

	// An embedded struct has no key, because its fields are promoted.
	target := field.Type()
	if pointer, ok := target.(*types.Pointer); ok {
		target = pointer.Elem()
	}
	if _, isStruct := target.Underlying().(*types.Struct); isStruct && field.Embedded() {
		return
	}

	key, _, _ := strings.Cut(tag, ",")
	if key == "" && !slices.Contains(s.untagged, field.Origin()) {
		s.untagged = append(s.untagged, field.Origin())
	}
}

// visitTypeArguments visits the arguments of those parameters of a generic function or type that are encoded.
func (s *tagSearch) visitTypeArguments(generic types.Object, arguments *types.TypeList) {
	// Each method declares the parameters of its receiver again.
	lists := []*types.TypeParamList{generic.Type().(interface{ TypeParams() *types.TypeParamList }).TypeParams()}
	if named, ok := generic.Type().(*types.Named); ok {
		for method := range named.Methods() {
			lists = append(lists, method.Signature().RecvTypeParams())
		}
	}

	for _, parameters := range lists {
		for i := range parameters.Len() {
			if s.seen[parameters.At(i)] {
				s.visit(arguments.At(i))
			}
		}
	}
}

func hasOwnEncoding(t types.Type) bool {
	return slices.ContainsFunc([]string{"MarshalJSON", "MarshalText"}, func(name string) bool {
		method, _, _ := types.LookupFieldOrMethod(t, true, nil, name)
		return method != nil
	})
}
