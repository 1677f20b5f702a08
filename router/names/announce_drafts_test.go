package names

import (
	"net/netip"
	"strings"
	"testing"

	"weft/router/payload"
)

// The announced names follow the desired ones, and unchanged names cause no oplog entry.
func TestDraftsContainOnlyTheDifference(t *testing.T) {
	addr := func(name, addr, container string) payload.NameKey {
		return payload.NameKey{Name: name, Addr: netip.MustParseAddr(addr), Container: container}
	}
	srv := func(name, target, container string) payload.NameKey {
		return payload.NameKey{Name: name, Type: payload.TypeSRV, Port: 80, Data: target, Container: container}
	}
	sick := payload.NameKey{Container: "one", Type: payload.TypeUnhealthy}

	for _, c := range []struct {
		what                 string
		withdrawn, announced []payload.NameKey
		want                 string
	}{
		{"one goes, another comes", []payload.NameKey{addr("a.", "10.32.0.1", "one")}, []payload.NameKey{addr("c.", "10.32.0.2", "two")}, "-a. +c."},
		{"a name moves", []payload.NameKey{addr("a.", "10.32.0.1", "one"), srv("a.", "one.a.", "one")}, []payload.NameKey{addr("a.", "10.32.0.2", "two"), srv("a.", "two.a.", "two")}, "+a.SRV +a. -a.SRV -a."},
		{"a name becomes an alias", []payload.NameKey{addr("a.", "10.32.0.1", "one")}, []payload.NameKey{{Name: "a.", Type: payload.TypeCNAME, Data: "c."}}, "+a. -a."},
		{"its services do not", []payload.NameKey{addr("a.", "10.32.0.1", "one"), srv("a.", "one.a.", "one")}, []payload.NameKey{addr("a.", "10.32.0.2", "two")}, "-a.SRV +a. -a."},
		{"an address moves", []payload.NameKey{addr("a.", "10.32.0.1", "one")}, []payload.NameKey{addr("c.", "10.32.0.1", "two")}, "-a. +c."},
		{"both move, apart", []payload.NameKey{addr("a.", "10.32.0.1", "one")}, []payload.NameKey{addr("a.", "10.32.0.2", "two"), addr("c.", "10.32.0.1", "three")}, "-a. +a. +c."},
		{"a container gets another address", []payload.NameKey{addr("a.", "10.32.0.1", "one")}, []payload.NameKey{addr("a.", "10.32.0.2", "one"), addr("c.", "10.32.0.1", "one")}, "+a. +c. -a."},
		{"it is well", []payload.NameKey{sick}, nil, "-"},
		{"it is sick from the start", nil, []payload.NameKey{addr("a.", "10.32.0.1", "one"), sick}, "+ +a."},
		{"it is sick, and goes", []payload.NameKey{addr("a.", "10.32.0.1", "one"), sick}, nil, "-a. -"},
		{"it is sick, and another takes its name", []payload.NameKey{addr("a.", "10.32.0.1", "one"), sick}, []payload.NameKey{addr("a.", "10.32.0.2", "two")}, "+a. -a. -"},
		{"another is sick that takes its address", []payload.NameKey{addr("a.", "10.32.0.1", "two")}, []payload.NameKey{addr("c.", "10.32.0.1", "one"), sick}, "+ -a. +c."},
	} {
		ds, err := nameDrafts(c.withdrawn, c.announced)
		if err != nil {
			t.Fatal(err)
		}
		var got []string
		for _, d := range ds {
			o, k, err := payload.ParseName(d.Payload)
			s := map[payload.Op]string{payload.Set: "+", payload.Delete: "-"}[o] + k.Name
			if k.Type == payload.TypeSRV {
				s += "SRV"
			}
			got = append(got, s)
			if err != nil {
				t.Error(err)
			}
		}
		if strings.Join(got, " ") != c.want {
			t.Errorf("%s: %v, want %s", c.what, got, c.want)
		}
	}
}
