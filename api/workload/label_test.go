package workload

import (
	"fmt"
	"strings"
	"testing"
	"unicode"
)

var spellings = map[string]string{
	"weft.allow":           "",
	" Weft.Allow":          "",
	"weft.txt.version":     "",
	"web.port":             "",
	"web.service":          "",
	"weft-demo":            "",
	"traefik.enable":       "",
	"weft.alow":            "unknown label weft.alow: did you mean weft.allow?",
	"weft.allowed":         "did you mean weft.allow?",
	"weft.allow-from":      "did you mean weft.allow?",
	"weft.allow:api":       "did you mean weft.allow?",
	"WEFT_ALLOW":           "did you mean weft.allow?",
	"weft/allow":           "did you mean weft.allow?",
	"wfet.allow":           "did you mean weft.allow?",
	"wef.allow":            "did you mean weft.allow?",
	"Weft.Balance":         "did you mean weft.balance?",
	"weft.balance.afinity": "did you mean weft.balance.affinity?",
	"weft.ports":           "did you mean weft.port?",
	"weft.policy":          "weft supports weft.allow, ",
	"weft.\x1b[2J\n":       `unknown label "weft.\x1b[2J\n"`,
}

func TestCheckLabel(t *testing.T) {
	for key, want := range spellings {
		if err := CheckLabel(key); (err == nil) != (want == "") || !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%q: %v, want %q", key, err, want)
		}
	}
}

func FuzzCheckLabel(f *testing.F) {
	for key := range spellings {
		f.Add(key)
		f.Add(key + strings.Repeat("é", 1000))
	}
	f.Fuzz(func(t *testing.T, key string) {
		err := CheckLabel(key)
		if err != nil && (len(err.Error()) > 600 || strings.ContainsFunc(err.Error(), unicode.IsControl)) {
			t.Errorf("%q: %q", key, err)
		}
	})
}

func TestAddLabels(t *testing.T) {
	var r Request
	r.AddLabels(map[string]string{"K8S_POD_NAME": "a"})
	if r.Labels != nil {
		t.Errorf("an older router would refuse %v", r.Labels)
	}

	r.AddLabels(map[string]string{"weft.allow": "*", "weft.alow": "a", "traefik.enable": "true", "password": "x"})
	r.AddLabels(map[string]string{"weft.allow": ""})
	if got, want := fmt.Sprint(r.Labels), "map[traefik.enable:true weft.allow: weft.alow:a]"; got != want {
		t.Errorf("%s, want %s", got, want)
	}
}
