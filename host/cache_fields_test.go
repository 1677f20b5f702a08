package host

import (
	"net/netip"
	"reflect"
	"testing"
)

// eachFieldChanged calls check with a copy of base for each field, in which only that field differs. It fails unless
// check reports a difference exactly for the fields that are not exempt. exempt gives the reason for each.
func eachFieldChanged[T any](t *testing.T, base T, exempt map[string]string, differs func(T) bool) {
	t.Helper()
	if differs(base) {
		t.Fatalf("an unchanged %T counts as changed", base)
	}

	for i := range reflect.TypeFor[T]().NumField() {
		changed, name := base, reflect.TypeFor[T]().Field(i).Name
		switch f := reflect.ValueOf(&changed).Elem().Field(i); f.Kind() {
		case reflect.String:
			f.SetString(f.String() + "x")
		case reflect.Int:
			f.SetInt(f.Int() + 1)
		case reflect.Bool:
			f.SetBool(!f.Bool())
		case reflect.Slice:
			f.Set(reflect.Append(f, reflect.Zero(f.Type().Elem())))
		default:
			t.Fatalf("this test cannot change %T.%s: add a case for %v", base, name, f.Kind())
		}

		switch noticed := differs(changed); {
		case !noticed && exempt[name] == "":
			t.Errorf("a change of %T.%s is not noticed: compare the field, or list it as exempt", base, name)
		case noticed && exempt[name] != "":
			t.Errorf("a change of %T.%s is noticed, but the field is listed as exempt", base, name)
		}
	}
}

func TestIsUpToDateComparesEveryField(t *testing.T) {
	base := InterfaceConfig{Key: "a", NetNS: "/run/netns/a", Addrs: parsePrefixes("10.32.0.1/12")}
	h := New(nil)
	h.cache.ports = map[string]InterfaceConfig{VethName(base.Key): base}
	const ownAttach = "it changes only when the container joins or leaves a network, which calls Attach"
	eachFieldChanged(t, base, map[string]string{
		"Name":       "it applies only when the interface is created",
		"Existing":   "it is an option of the call, not state",
		"NoFastPath": "it depends only on the runtime, which is part of Key",
		"MaxMTU":     ownAttach,
		"Sysctls":    ownAttach,
	}, func(p InterfaceConfig) bool { return !h.IsUpToDate(p) })
}

func TestDiffContainersComparesEveryField(t *testing.T) {
	base := Container{Veth: VethName("a"), Addrs: []netip.Prefix{netip.MustParsePrefix("10.32.0.1/12")}}
	eachFieldChanged(t, base, map[string]string{
		"NetNS": "no set, route or neighbour entry depends on it",
	}, func(l Container) bool {
		before, after, _ := diffContainers([]Container{base}, []Container{l})
		return len(before.Containers)+len(after.Containers) > 0
	})
}
