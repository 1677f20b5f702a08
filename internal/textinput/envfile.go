package textinput

import (
	"bytes"
	"errors"
	"fmt"
	"regexp"
	"strings"
	"unicode"
	"unicode/utf8"
)

// MaxEnvFile is the largest environment file that is read, in bytes.
const MaxEnvFile = 64 << 10

// Assignment is a NAME=VALUE entry of an environment file.
type Assignment struct {
	Name, Value string
	Line        int // where it begins, counted from 1
	// LooksCommented is set if the unquoted part of Value has a "#" where a shell would start a comment.
	LooksCommented bool
	// LooksExpanded is set if a shell would replace a part of Value, as in $HOSTNAME or $(hostname).
	LooksExpanded bool
}

var assignmentStart = regexp.MustCompile(`^(?:export[\s\pZ]+)?([A-Za-z_][A-Za-z0-9_]*)[\t \pZ]*=`)

// weftAssignment finds a variable that a missing quote or line break has made part of another's value. That variable
// would have no effect, and might be a secret.
var weftAssignment = regexp.MustCompile(`WEFT_[A-Z0-9_]+=`)

// intendedName finds the variable that a line which is no assignment was meant to set, as in "WEFT_MTU: 1300".
var intendedName = regexp.MustCompile(`(?i)WEFT[\w-]+`)

// disabledLine matches a line that was meant to set nothing, although it is no comment in this syntax.
var disabledLine = regexp.MustCompile(`(?i)^(//|/\*|--\s|<!--|::|rem\s|unset\s)`)

// EnvFile parses an environment file with the quoting rules of EnvironmentFile= in systemd.exec(5).
// It also accepts every encoding that Decode does, "export" before a name, and a comment after a
// closing quote. Nothing is expanded, and "#" within a value is literal. ignored lists the lines that
// are neither assignments nor comments, each with the name of the variable of weft that it was meant to set, if any.
//
// Each malformed assignment adds an error that names its variable, and the other lines are still returned.
func EnvFile(b []byte) (all, ignored []Assignment, err error) {
	if len(b) > MaxEnvFile {
		return nil, nil, fmt.Errorf("it is larger than %d bytes", MaxEnvFile)
	}

	text, err := Decode(b)
	if err != nil {
		if bytes.IndexByte(b, 0) >= 0 {
			return nil, nil, err
		}
		// A file with NUL bytes is binary. Any other is taken to have a legacy encoding, which is harmless in comments.
		// Values are checked below.
		text = strings.NewReplacer("\r\n", "\n", "\r", "\n").Replace(strings.TrimPrefix(string(b), "\uFEFF"))
	}

	var errs []error
	for line := 1; text != ""; {
		// Each round consumes one line, or one assignment, whose quoted value may span several.
		start := strings.TrimLeftFunc(text, isBlank)
		firstLine, rest, _ := strings.Cut(start, "\n")
		if m := assignmentStart.FindStringSubmatch(firstLine); m != nil {
			a := Assignment{Name: m[1], Line: line}
			afterValue, closed := a.readValue(start[len(m[0]):])
			problem := ""
			switch other := weftAssignment.FindString(a.Value); {
			case !closed, other != "" && strings.Contains(a.Value, "\n"):
				problem = "has no closing quote"
			case other != "":
				problem = "contains " + other + ", which needs a line of its own"
			case !utf8.ValidString(a.Value):
				problem = "is not text in UTF-8: save the file again as UTF-8"
			}

			if problem == "" {
				all, rest = append(all, a), afterValue
			} else {
				errs = append(errs, fmt.Errorf("line %d: the value of %s %s", line, a.Name, problem))
			}
		} else if trimInvisible(firstLine) != "" && firstLine[0] != '#' && firstLine[0] != ';' {
			a := Assignment{Line: line}
			if !disabledLine.MatchString(firstLine) {
				a.Name = intendedName.FindString(firstLine)
			}
			ignored = append(ignored, a)
		}

		line += strings.Count(text[:len(text)-len(rest)], "\n")
		text = rest
	}
	return all, ignored, errors.Join(errs...)
}

// isBlank reports whether r is a space or invisible, other than a newline.
func isBlank(r rune) bool { return r != '\n' && (unicode.IsSpace(r) || unicode.Is(unicode.Cf, r)) }

// shellComment matches unquoted text in which a shell would see a comment.
var shellComment = regexp.MustCompile(`^(?:[^\n\\]|\\.)*?[\t\pZ]#`)

// shellExpansion matches text outside single quotes in which a shell would substitute a variable or a command.
var shellExpansion = regexp.MustCompile("(?:^|[^\\\\])(?:\\$[\\w({]|`)")

// readValue reads a value into a: any number of quoted parts, and then unquoted text up to the end of the line. It
// returns the text after that line. closed is false if a quote is not closed.
func (a *Assignment) readValue(text string) (rest string, closed bool) {
	for afterQuote := false; ; afterQuote = true {
		next := strings.TrimLeftFunc(text, isBlank)
		var part string
		switch {
		// Single quotes keep everything literal. In double quotes, a backslash escapes only a few characters.
		case strings.HasPrefix(next, "'"):
			part, text, closed = strings.Cut(next[1:], "'")
		case strings.HasPrefix(next, `"`):
			part, text, closed = unescape(next[1:], '"', "\"\\`$")
			a.LooksExpanded = a.LooksExpanded || shellExpansion.MatchString(strings.TrimSuffix(next, text))
		// A space and "#" after a closing quote begin a comment.
		case afterQuote && next != text && strings.HasPrefix(next, "#"):
			_, rest, _ = strings.Cut(next, "\n")
			return rest, true
		default:
			part, rest, _ = unescape(next, '\n', "")
			a.Value += strings.TrimRight(part, " \t")
			a.LooksCommented = shellComment.MatchString(text)
			a.LooksExpanded = a.LooksExpanded || shellExpansion.MatchString(strings.TrimSuffix(next, rest))
			return rest, true
		}

		if !closed {
			return "", false
		}
		a.Value += part
	}
}

// unescape reads up to an unescaped end byte. A backslash joins lines and escapes the given bytes, or
// any byte if none are given.
func unescape(s string, end byte, escapable string) (text, rest string, found bool) {
	var out strings.Builder
	for i := 0; i < len(s); i++ {
		switch {
		case s[i] == end:
			return out.String(), s[i+1:], true
		case s[i] != '\\':
			out.WriteByte(s[i])
		// A backslash at the end of a line or of the text is dropped, with the newline.
		case i+1 == len(s) || s[i+1] == '\n':
			i++
		case escapable == "" || strings.IndexByte(escapable, s[i+1]) >= 0:
			i++
			out.WriteByte(s[i])
		default:
			out.WriteByte('\\')
		}
	}
	return out.String(), "", false
}
