package textinput

import (
	"fmt"
	"reflect"
	"strings"
	"testing"
)

var envFiles = map[string]string{
	"":                         "[] []",
	"A=1\n\n# B=2\n ; C=3\nD=": "[{A 1 1} {D  5}] []",
	"\uFEFFexport A=1\r\n\texport  B = 2 \r\n": "[{A 1 1} {B 2 2}] []",
	"\xff\xfeA\x00=\x001\x00":                  "[{A 1 1}] []",
	"A=1\n\uFEFFB=2\rC=3":                      "[{A 1 1} {B 2 2} {C 3 3}] []",
	"export=1\nexported=2":                     "[{export 1 1} {exported 2 2}] []",
	"A=a#b\nB=a #b\nC=#c\nD='a #b'":            "[{A a#b 1} {B a #b 2} {C #c 3} {D a #b 4}] []",
	"A=\"a b\" # it's a comment\nB='b'#c":      "[{A a b 1} {B b#c 2}] []",
	`A=$HOME it's a=b`:                         "[{A $HOME it's a=b 1}] []",
	`A=a\b\\c`:                                 `[{A ab\c 1}] []`,
	`A="a\b\\\"\$"'\n'`:                        `[{A a\b\"$\n 1}] []`,
	"A=a \\\nb\nB=\"c\nd\"\nC=e":               "[{A a b 1} {B c\nd 3} {C e 5}] []",
	"[Service]\nA=1\nB: 2":                     "[{A 1 2}] [1 3]",
	"# caf\xe9\r\nA=1\r\n":                     "[{A 1 2}] []",
	"A=caf\xe9":                                "[] [] line 1: the value of A is not text in UTF-8: save the file again as UTF-8",
	"\x7fELF\x00\x00":                          "[] [] " + ErrNotText.Error(),
	"A=1\nB=\"secret\nC=2":                     "[{A 1 1} {C 2 3}] [] line 2: the value of B has no closing quote",
	"//WEFT_A=1\n/* WEFT_A=1 */\n-- WEFT_A=1":  "[] [1 2 3]",
	"REM WEFT_A=1\nunset WEFT_A":               "[] [1 2]",
	"set WEFT_A=1\n- WEFT_B=1":                 "[] [1WEFT_A 2WEFT_B]",
	"export WEFT_MTU: 1300":                    "[] [1WEFT_MTU]",
	"A=\"a\nWEFT_B=\"secret\"":                 "[{WEFT_B secret 2}] [] line 1: the value of A has no closing quote",
	"A=a WEFT_B=secret":                        "[] [] line 1: the value of A contains WEFT_B=, which needs a line of its own",
}

func TestEnvFile(t *testing.T) {
	for text, want := range envFiles {
		assignments, ignored, err := EnvFile([]byte(text))
		var all []string
		for _, a := range assignments {
			all = append(all, fmt.Sprintf("{%s %s %d}", a.Name, a.Value, a.Line))
		}
		var ignoredLines []string
		for _, a := range ignored {
			ignoredLines = append(ignoredLines, fmt.Sprint(a.Line)+a.Name)
		}
		got := fmt.Sprint(all, ignoredLines)
		if err != nil {
			got += " " + err.Error()
		}
		if got != want {
			t.Errorf("%q: got %q, want %q", text, got, want)
		}
	}

	if _, _, err := EnvFile([]byte(strings.Repeat("\n", MaxEnvFile+1))); err == nil {
		t.Error("a file beyond the limit was accepted")
	}
}

// Parsed values parse to the same values again after they have been quoted.
func FuzzEnvFile(f *testing.F) {
	for text := range envFiles {
		f.Add([]byte(text))
	}

	f.Fuzz(func(t *testing.T, b []byte) {
		all, _, _ := EnvFile(b)
		for _, a := range all {
			quoted := a.Name + `="` + strings.NewReplacer(`\`, `\\`, `"`, `\"`, "$", `\$`, "`", "\\`").Replace(a.Value) + `"`
			a.LooksCommented, a.LooksExpanded = false, false // it is quoted now
			again, _, err := EnvFile([]byte(quoted))
			a.Line = 1
			if len(quoted) <= MaxEnvFile && !reflect.DeepEqual(again, []Assignment{a}) {
				t.Errorf("%q: %+v became %+v, %v", b, a, again, err)
			}
		}
	})
}

func TestValuesThatLookCommented(t *testing.T) {
	for text, want := range map[string]bool{
		"A=alpha # mine":    true,
		"A=alpha\t#mine":    true,
		"A= # mine":         true,
		"A=alpha#1":         false,
		"A=#1":              false,
		`A=alpha\ #1`:       false,
		`A="alpha # mine"`:  false,
		"A='alpha' # mine":  false,
		"A=alpha\n # mine":  false,
		"A=alpha\nB=b # no": false,
	} {
		if all, _, err := EnvFile([]byte(text)); err != nil || all[0].LooksCommented != want {
			t.Errorf("%q: %+v, %v", text, all, err)
		}
	}
}

func TestValuesThatLookExpanded(t *testing.T) {
	for text, want := range map[string]bool{
		"A=$HOSTNAME":      true,
		"A=a-${B}":         true,
		"A=$(hostname -s)": true,
		"A=`hostname`":     true,
		`A="$HOSTNAME"`:    true,
		`A='a'"$B"'c'`:     true,
		"A=a$":             false,
		"A='$HOSTNAME'":    false,
		`A=\$B`:            false,
		`A="\$B"`:          false,
		`A="a" # not $B`:   false,
		"A=a\nB=$HOSTNAME": false,
		"A=\"a\"\nB=$HOME": false,
	} {
		if all, _, err := EnvFile([]byte(text)); err != nil || all[0].LooksExpanded != want {
			t.Errorf("%q: %+v, %v", text, all, err)
		}
	}
}
