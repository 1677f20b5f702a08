package main

import (
	"bytes"
	"encoding/binary"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"unicode/utf16"
	"unicode/utf8"

	"weft/mesh/secret"
	"weft/router"
)

func TestExtraLinesInPasswordAreReported(t *testing.T) {
	for _, text := range []string{"old password\nnew password\n", "WEFT_PASWORD=correct\nWEFT_PEERS=host1\n"} {
		if _, warnings, err := readPasswordFile(t, text, t.TempDir()); err != nil || !strings.Contains(warnings, "several lines") {
			t.Errorf("%q: error %v, warnings %q", text, err, warnings)
		}
	}
}

// readPasswordFile reads content as `weft launch --password-file` does.
func readPasswordFile(t *testing.T, content, stateDir string) (opts router.Options, warnings string, err error) {
	t.Helper()
	path := filepath.Join(t.TempDir(), "password")
	if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
		t.Fatal(err)
	}

	var stderr bytes.Buffer
	opts.StateDir = stateDir
	err = (&app{stderr: &stderr}).readSecret(t.Context(), secretSource{"password-file", path}, new(peerArgs), &opts)
	return opts, stderr.String(), err
}

// memberStateDir returns the state directory of a host whose secret derives from password.
func memberStateDir(t *testing.T, password string) string {
	t.Helper()
	s, err := secret.FromPassword(password, true)
	if err != nil {
		t.Fatal(err)
	}

	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "token"), []byte(secret.Token{Secret: s}.Encode()+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	return dir
}

func inUTF16(order binary.AppendByteOrder, text string) string {
	var b []byte
	for _, unit := range utf16.Encode([]rune(text)) {
		b = order.AppendUint16(b, unit)
	}
	return string(b)
}

// A password file yields the password that release 0.16.0 read from it, or is refused.
//
//weft:stage no-race
func TestPasswordFileEncodings(t *testing.T) {
	const (
		anyHost    = iota
		onlyMember // a host that already has the secret
		noHost
	)
	le, be := binary.LittleEndian, binary.BigEndian
	otherMesh := memberStateDir(t, "another password")

	for _, c := range []struct {
		name, content string
		previous      string // the password in 0.16.0
		acceptedOn    int
	}{
		{"UTF-8", "bätte\try\n", "bätte\try", anyHost},
		{"UTF-8 with a mark", "\uFEFFbättery\r\n", "bättery", anyHost},
		{"UTF-16LE with a mark", inUTF16(le, "\uFEFFпароль\r\n"), "пароль", anyHost},
		{"UTF-16BE with a mark", inUTF16(be, "\uFEFFkey🔑\n"), "key🔑", anyHost},
		{"UTF-16 cut after a character", inUTF16(le, "\uFEFFbatt"), "batt", anyHost},
		{"Latin-1 in a comment", "# caf\xE9\nWEFT_PASSWORD=battery\n", "battery", anyHost},

		{"UTF-16LE", inUTF16(le, "battery\r\n"), "battery", noHost},
		{"UTF-16BE", inUTF16(be, "battery"), "battery", noHost},
		{"UTF-16LE with an umlaut", inUTF16(le, "ärger"), "ärger", noHost},
		{"UTF-16BE whose only NUL is first", inUTF16(be, "a中"), "a中", noHost},
		{"binary that resembles UTF-16", "\x9c\x00\x01\x02", "\u0201", noHost},

		{"UTF-16LE in Cyrillic", inUTF16(le, "ключ"), ":\x04;\x04N\x04G", onlyMember},
		{"UTF-16LE in Chinese", inUTF16(le, "密码\n"), "\uFFFD[\x01x", onlyMember},
		{"UTF-16 of odd length", "\xFF\xFEa\x00b", "\uFFFD\uFFFDa\x00b", onlyMember},
		{"UTF-16 cut in a surrogate pair", "\xFF\xFEa\x00\x3D\xD8", "\uFFFD\uFFFDa\x00=\uFFFD", onlyMember},
		{"Latin-1", "b\xE4ttery\n", "b\uFFFDttery", onlyMember},
		{"binary", "\x9cK\x01\xF7z", "\uFFFDK\x01\uFFFDz", onlyMember},
		{"binary with NULs", "\x9cK\x00\xF7\x00z", "\uFFFDK\x00\uFFFD\x00z", onlyMember},
	} {
		t.Run(c.name, func(t *testing.T) {
			check := func(host, stateDir string, accepted bool) {
				opts, _, err := readPasswordFile(t, c.content, stateDir)
				switch {
				case accepted && (err != nil || opts.Password != c.previous):
					t.Errorf("on %s: password %q, error %v; want %q", host, opts.Password, err, c.previous)
				case !accepted && (!errors.Is(err, errPasswordNotText) || opts.Password != ""):
					t.Errorf("on %s: password %q, error %v; want a refusal", host, opts.Password, err)
				}

				// A background router gets its options as JSON, which would alter invalid UTF-8.
				if !utf8.ValidString(opts.Password) {
					t.Errorf("on %s: password %q is not valid UTF-8", host, opts.Password)
				}
			}

			check("a new host", t.TempDir(), c.acceptedOn == anyHost)
			if c.acceptedOn != anyHost {
				check("a member", memberStateDir(t, c.previous), c.acceptedOn == onlyMember)
			}
		})
	}

	if _, _, err := readPasswordFile(t, "b\xE4ttery\n", otherMesh); !errors.Is(err, errPasswordNotText) {
		t.Errorf("on a member of another mesh: error %v, want a refusal", err)
	}
}

// Release 0.1.0 derived the secret from the bytes of the file, whatever their encoding.
func TestMemberKeepsLiteralPasswordThatIsNotText(t *testing.T) {
	content := inUTF16(binary.LittleEndian, "battery\r\n")
	opts, _, err := readPasswordFile(t, content, memberStateDir(t, content))
	if err != nil || opts.LiteralPassword != content {
		t.Errorf("literal password %q, error %v; want %q", opts.LiteralPassword, err, content)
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
