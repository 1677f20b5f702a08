package secret

import (
	"fmt"
	"strings"
	"unicode/utf8"
)

// WeakPasswordError reports a password that is easy to guess.
type WeakPasswordError struct {
	Reason string // e.g. "it has only digits"
}

func (e *WeakPasswordError) Error() string { return "weak password: " + e.Reason }

// Hint returns advice for the operator.
func (e *WeakPasswordError) Hint() string {
	return "use several random words, join with a token, or accept this password with --weak-password"
}

const (
	minPassword        = 12 // characters
	minDigits          = 16 // characters when all are digits
	minDistinct        = 6  // different characters
	minEffectiveLength = 8  // characters that remain after collapsing common words, repetitions and sequences
)

// commonWords are words that a guesser tries first.
var commonWords = []string{
	"password",
	"passwort",
	"changeme",
	"qwertyuiop",
	"qwerty",
	"asdfghjkl",
	"zxcvbnm",
	"letmein",
	"welcome",
	"iloveyou",
	"dragon",
	"monkey",
	"football",
	"baseball",
	"princess",
	"sunshine",
	"master",
	"admin",
	"root",
	"login",
	"secret",
	"docker",
	"container",
	"kubernetes",
	"network",
	"weave",
	"weft",
	"mesh",
	"default",
	"test",
}

// weakness is why a password is weak, or "". The rule catches what an attacker tries first; it does
// not measure entropy.
func weakness(password string) string {
	n := utf8.RuneCountInString(password)
	if n < minPassword {
		return fmt.Sprintf("it has %d characters, fewer than %d", n, minPassword)
	}
	if n < minDigits && strings.Trim(password, "0123456789") == "" {
		return fmt.Sprintf("it has only digits, and fewer than %d", minDigits)
	}

	distinct := map[rune]bool{}
	for _, r := range password {
		distinct[r] = true
	}
	if len(distinct) < minDistinct {
		return fmt.Sprintf("it has only %d different characters", len(distinct))
	}

	// Estimate the length that a guesser faces, for whom common words, repetitions and runs add little.
	s := strings.ToLower(password)
	for _, w := range commonWords {
		s = strings.ReplaceAll(s, w, "\x00") // a word counts as one character
	}
	if effectiveLength(repeatingUnit(s)) < minEffectiveLength {
		return "it is made of common words, repetitions or sequences"
	}
	return ""
}

// repeatingUnit returns the shortest unit that s is a repetition of.
func repeatingUnit(s string) string {
	for n := 1; n <= len(s)/2; n++ {
		if len(s)%n == 0 && strings.Repeat(s[:n], len(s)/n) == s {
			return s[:n]
		}
	}
	return s
}

// effectiveLength returns the length of s, counting a run such as "aaa", "1234" or "fedc" as two characters.
func effectiveLength(s string) int {
	rs := []rune(s)
	n := 0
	for i := 0; i < len(rs); {
		// Extend the run while each character differs from the one before by the same step of -1, 0 or 1.
		last := i
		for last+1 < len(rs) && abs(rs[last+1]-rs[last]) <= 1 && rs[last+1]-rs[last] == rs[i+1]-rs[i] {
			last++
		}
		if last-i >= 2 {
			n, i = n+2, last+1
		} else {
			n, i = n+1, i+1
		}
	}
	return n
}

func abs(r rune) rune { return max(r, -r) }
