package report

import (
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"
)

// Templates of `weft report -f` select fields and methods by their Go names, which JSON tags do not pin.
func TestTemplateNamesAreKept(t *testing.T) {
	const listFile = "testdata/template-names.txt"
	text, err := os.ReadFile(listFile)
	if err != nil {
		t.Fatal(err)
	}
	listed := strings.Fields(string(text))
	present := selectors("", reflect.TypeFor[Report](), nil)

	for _, name := range listed {
		if !slices.Contains(present, name) {
			t.Errorf("%s is gone, which breaks the templates that use it", name)
		}
	}
	for _, name := range present {
		if !slices.Contains(listed, name) {
			t.Errorf("add to %s: %s", listFile, name)
		}
	}
}

// selectors lists what a template can select in a value of type t, which it has reached by path through the types in
// outer. A path such as .Router.Peers.Nickname does not show where the template needs `range`.
func selectors(path string, t reflect.Type, outer []reflect.Type) (names []string) {
	for t.Name() == "" && slices.Contains([]reflect.Kind{reflect.Pointer, reflect.Slice, reflect.Map}, t.Kind()) {
		t = t.Elem()
	}
	if !strings.HasPrefix(t.PkgPath(), "weft/") || slices.Contains(outer, t) {
		return nil
	}
	outer = append(outer, t)

	// A template can call only a method that has a result.
	for method := range reflect.PointerTo(t).Methods() {
		if method.Type.NumOut() > 0 {
			names = append(names, path+"."+method.Name)
		}
	}

	if t.Kind() != reflect.Struct {
		return names
	}
	for _, field := range reflect.VisibleFields(t) {
		if field.IsExported() {
			name := path + "." + field.Name
			names = append(names, name)
			names = append(names, selectors(name, field.Type, outer)...)
		}
	}
	return names
}
