package main

import (
	"bytes"
	"encoding/json"
	"strings"
	"testing"

	"weft/mesh/secret"
	"weft/router"
)

// A password in another encoding is the same in the foreground and in the background, where it is passed as JSON. Extra
// content in a password file is reported.
func TestAmbiguousPasswords(t *testing.T) {
	for text, want := range map[string]string{
		"b\xE4ttery horse\n":                       "not valid UTF-8",
		"old password\nnew password\n":             "several lines",
		"WEFT_PASWORD=correct\nWEFT_PEERS=host1\n": "several lines",
	} {
		var said bytes.Buffer
		var o, sent router.Options
		(&app{stderr: &said}).usePassword(text, strings.TrimRight(text, "\r\n"), &o)
		b, err := json.Marshal(o)
		if err == nil {
			err = json.Unmarshal(b, &sent)
		}
		if err != nil || sent.Password != o.Password || !strings.Contains(said.String(), want) {
			t.Errorf("%q is %q in the foreground and %q in the background (%v); said was %s", text, o.Password, sent.Password, err, &said)
		}
	}
}

// Some letters have another length in lower case, which must not shift the start of the token.
func TestTokenAfterText(t *testing.T) {
	token := secret.Token{Secret: secret.New()}.Encode()
	for name, text := range map[string]string{
		"command":               "weft launch " + token,
		"upper case":            "WEFT LAUNCH " + strings.ToUpper(token),
		"shorter in lower case": "# İzmir ve İstanbul\n" + token,
		"longer in lower case":  "# Ⱥ\n" + token,
	} {
		t.Run(name, func(t *testing.T) {
			var opts router.Options
			if err := new(app).useToken(text, new(peerArgs), &opts); err != nil {
				t.Fatal(err)
			}
			if !strings.EqualFold(opts.Token, token) {
				t.Errorf("the token is %q", opts.Token)
			}
		})
	}
}
