package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"unicode"

	"golang.org/x/term"

	"weft/cmd/weft/internal/settings"
	"weft/internal/textinput"
	"weft/mesh/secret"
	"weft/router"
)

// maxSecretFileSize is the maximum size of a password or token file, in bytes.
const maxSecretFileSize = 64 << 10

// secretFlagNames are the flags that supply the secret.
var secretFlagNames = []string{"password", "password-file", "token", "token-file"}

// secretSource is the flag that was chosen to supply the secret.
type secretSource struct {
	flag  string // "password", "password-file", "token", "token-file"; "": none of the flags
	value string
}

// chooseSecret selects the source of the secret. The command line takes precedence over the environment, and the
// environment over the settings file. Two sources of the same precedence are an error. tokenPeer reports whether a join
// token is among the peers, which counts as the command line.
func (a *app) chooseSecret(f settings.SecretFlags, tokenPeer bool) (secretSource, error) {
	var typed, env, file []secretSource
	for _, s := range []secretSource{
		{"password", f.Password}, {"password-file", f.PasswordFile}, {"token", f.Token}, {"token-file", f.TokenFile},
	} {
		switch {
		case s.value == "":
		case a.layers.FromFile[s.flag]:
			file = append(file, s)
		case a.layers.FromEnv[s.flag]:
			env = append(env, s)
		default:
			typed = append(typed, s)
		}
	}

	// A token among the peers may accompany --token or --token-file, whose mesh is compared later, but not a password.
	if tokenPeer {
		for _, s := range typed {
			if strings.HasPrefix(s.flag, "password") {
				return secretSource{}, fmt.Errorf(
					"--%s and a join token were both given, but a mesh has one secret",
					s.flag,
				)
			}
		}
	}

	var candidates []secretSource
	switch {
	case len(typed) > 0 || tokenPeer:
		candidates = typed
	case len(env) > 0:
		candidates = env
	default:
		candidates = file
	}

	switch len(candidates) {
	case 0:
		return secretSource{}, nil
	case 1:
		return candidates[0], nil
	}

	// Name each conflicting source as the user gave it: as a flag or as a variable.
	var names []string
	for _, s := range candidates {
		name := "--" + s.flag
		if a.layers.FromEnv[s.flag] || a.layers.FromFile[s.flag] {
			name = settings.EnvName(s.flag)
		}
		names = append(names, name)
	}
	return secretSource{}, fmt.Errorf("%s were both given, but a mesh has one secret", strings.Join(names, " and "))
}

// readSecret reads the mesh secret, which is a password or a join token, from the source that chooseSecret has
// selected, and stores it in opts. It adds a token's endpoints to peers.
func (a *app) readSecret(ctx context.Context, source secretSource, peers *peerArgs, opts *router.Options) error {
	switch source.flag {
	case "password":
		text := source.value
		if text == "-" {
			// Without peers, this host may create the mesh, so no other host would reject a typo.
			askTwice := len(peers.Targets) == 0
			var err error
			if text, err = a.promptSecret(ctx, "Mesh password: ", askTwice); err != nil {
				return err
			}
		}
		return a.usePassword(text, text, opts)
	case "password-file":
		content, err := a.readSecretFile(source)
		if err != nil {
			return err
		}
		literal := strings.TrimRight(content, "\r\n") // as release 0.1.0 read it, which may have created the mesh
		return a.usePassword(content, literal, opts)
	case "token":
		return a.useToken(source.value, peers, opts)
	case "token-file":
		// On a terminal, reading to the end of the input would echo the token, and wait silently for Ctrl-D.
		if source.value == "-" && term.IsTerminal(int(a.stdin.Fd())) {
			text, err := a.promptSecret(ctx, "Join token: ", false)
			if err != nil {
				return err
			}
			return a.useToken(text, peers, opts)
		}

		content, err := a.readSecretFile(source)
		if err != nil {
			return err
		}
		// The file may be in UTF-16. usePassword does the same for a password.
		text, err := textinput.Decode([]byte(content))
		if err != nil {
			return fail("save the output of weft token on a mesh member to the file", "read --token-file: %w", err)
		}
		return a.useToken(text, peers, opts)
	}

	// No flag gives a secret, but there may be a token among the peers.
	if len(peers.Tokens) > 0 {
		opts.Token = peers.Tokens[0]
	}
	return nil
}

var errPasswordNotText = fail(
	"save it as UTF-8; if the mesh was created with this very file, join with a member's `weft token` instead, "+
		"or on a member omit the password",
	"the password is not text in UTF-8, or in UTF-16 with a byte-order mark")

// usePassword normalizes the encoding, quotes and whitespace of a password, so that all hosts derive the same
// secret however their files were saved. literal is the password as release 0.1.0 read it.
//
// A password that is not text is refused, because its bytes would yield another secret than the text that they may
// encode. The exception is a password from which this host's stored secret was derived, such as a file of random bytes.
// An empty password and a join token are refused too.
func (a *app) usePassword(text, literal string, opts *router.Options) error {
	clean, err := textinput.Decode([]byte(text))
	if err != nil {
		clean = string([]rune(literal)) // as a background router would decode it from JSON
	}
	password := textinput.Variable(clean, settings.EnvName("password"))

	// UTF-16 without a mark has NULs or, as in Cyrillic, other control characters. A legacy encoding is harmless if it
	// affects only a comment.
	isText := !strings.Contains(clean, "\x00") && !strings.ContainsFunc(password, isUnreadable)
	if !isText && !yieldsStoredSecret(opts.StateDir, password, literal, string([]rune(literal))) {
		return errPasswordNotText
	}

	opts.Password = password
	if password != literal {
		// The router falls back to this form if the mesh rejects the normalized one.
		opts.LiteralPassword = literal
	}
	if isText && strings.Contains(password, "\n") {
		a.warnf("the password has several lines: "+
			"using the entire text, because no line starts with %s=", settings.EnvName("password"))
	}

	if password == "" {
		return fail("put the password at the start of the file, without quotes", "the password is empty")
	}
	if _, err := secret.ParseToken(password); err == nil {
		return fail("pass the token with `--token-file FILE` instead",
			"a join token was given as the password")
	}
	return nil
}

// isUnreadable reports whether r stands for an invalid byte, or is a control character other than whitespace.
func isUnreadable(r rune) bool {
	return r == unicode.ReplacementChar || (unicode.IsControl(r) && !unicode.IsSpace(r))
}

// yieldsStoredSecret reports whether one of the passwords yields the secret in the token file of stateDir.
func yieldsStoredSecret(stateDir string, passwords ...string) bool {
	// A file that is missing or unreadable has no token, which ParseToken reports.
	content, _ := os.ReadFile(filepath.Join(stateDir, "token"))
	text, _ := textinput.Decode(content)
	stored, err := secret.ParseToken(textinput.Value(text))
	return err == nil && slices.ContainsFunc(passwords, func(password string) bool {
		derived, err := secret.FromPassword(password, true)
		return err == nil && derived.Equal(stored.Secret)
	})
}

// anyCaseTokenPrefix finds a token in other text. An index into the lowercased text would not do, because some letters
// have another length in lower case.
var anyCaseTokenPrefix = regexp.MustCompile("(?i)" + tokenPrefix)

// useToken finds the join token in text, adds its endpoints to peers, and stores the first token of peers in opts.
func (a *app) useToken(text string, peers *peerArgs, opts *router.Options) error {
	text = textinput.Variable(text, settings.EnvName("token"))
	if text == "" {
		return fail(
			"run `sudo weft token` on a mesh member, and repeat this launch with its output in `--token-file -`",
			"the join token is empty")
	}

	// The token may follow a comment or `weft launch`.
	if match := anyCaseTokenPrefix.FindStringIndex(text); match != nil {
		text = text[match[0]:]
	}
	if err := peers.addToken(text); err != nil {
		return fail("run weft token on a mesh member to get one; Weave Cloud tokens are not supported", "%w", err)
	}
	opts.Token = peers.Tokens[0]
	return nil
}

// readSecretFile returns the content of the file that source names, or of stdin for "-".
func (a *app) readSecretFile(source secretSource) (string, error) {
	r := io.Reader(a.stdin)
	name := "stdin"
	if source.value != "-" {
		f, err := os.Open(source.value)
		if err != nil {
			return "", unreadableSecretError(source, err)
		}
		defer f.Close()
		r, name = f, source.value
	}

	// Read one byte more than the limit, to tell a file that is too large from one that just fits.
	b, err := io.ReadAll(io.LimitReader(r, maxSecretFileSize+1))
	if err != nil {
		return "", unreadableSecretError(source, err)
	}
	if len(b) > maxSecretFileSize {
		return "", fmt.Errorf("read --%s: %s is larger than %d bytes", source.flag, name, maxSecretFileSize)
	}
	return string(b), nil
}

// unreadableSecretError returns the error for a secret file that cannot be read, with a hint on how to create it.
func unreadableSecretError(source secretSource, err error) error {
	hint := "save the output of weft token on a mesh member to the file, or pipe it into --token-file -"
	if source.flag == "password-file" {
		hint = "the file must contain only the password; to be prompted instead, use --password -"
	}

	switch {
	case errors.Is(err, fs.ErrNotExist):
		return fail(hint, "--%s: file %s does not exist", source.flag, source.value)
	case errors.Is(err, fs.ErrPermission):
		return fail(hint, "--%s: permission denied for %s", source.flag, source.value)
	case errors.Is(err, syscall.EISDIR):
		return fail(hint, "--%s: %s is a directory", source.flag, source.value)
	}
	return fail(hint, "read --%s: %w", source.flag, err)
}

// promptSecret reads a password or token without echo. The caller sets twice if this host may create the mesh with a
// password, because a typo would otherwise go unnoticed until the second host joins.
func (a *app) promptSecret(ctx context.Context, prompt string, twice bool) (string, error) {
	fd := int(a.stdin.Fd())
	terminalState, err := term.GetState(fd)
	if err != nil {
		return "", fail("use --password-file FILE instead, or - for stdin",
			"cannot prompt for the password: stdin is not a terminal")
	}

	type answer struct {
		text []byte
		err  error
	}
	ask := func(label string) (string, error) {
		fmt.Fprint(a.stderr, label)
		defer fmt.Fprintln(a.stderr)
		answered := make(chan answer, 1)
		// A terminal read cannot be canceled, so this goroutine may run until the process exits.
		go func() {
			b, err := term.ReadPassword(fd)
			answered <- answer{b, err}
		}()

		select {
		case <-ctx.Done():
			// ReadPassword is still blocked, so turn the echo back on here.
			return "", errors.Join(ctx.Err(), term.Restore(fd, terminalState))
		case got := <-answered:
			if got.err != nil && !errors.Is(got.err, io.EOF) {
				return "", fmt.Errorf("read password: %w", got.err)
			}
			return string(got.text), nil
		}
	}

	first, err := ask(prompt)
	if err != nil || !twice {
		return first, err
	}

	second, err := ask("Confirm password: ")
	if err != nil {
		return "", err
	}
	if first != second {
		return "", errors.New("the passwords do not match")
	}
	return first, nil
}

// secretEnv are the variables that hold a secret.
var secretEnv = []string{settings.EnvName("password"), settings.EnvName("token")}

// unsetSecretEnv removes the secrets from the environment, so that child processes do not inherit them.
func unsetSecretEnv() {
	for _, name := range secretEnv {
		os.Unsetenv(name)
	}
}

// childEnviron returns the environment for a child process: without secrets, and without NOTIFY_SOCKET, because
// systemd expects notifications from this process only.
func childEnviron(env []string) []string {
	return slices.DeleteFunc(slices.Clone(env), func(kv string) bool {
		name, _, _ := strings.Cut(kv, "=")
		return slices.Contains(secretEnv, name) || name == notifyVariable
	})
}
