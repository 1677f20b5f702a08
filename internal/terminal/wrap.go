package terminal

import (
	"regexp"
	"strings"
	"unicode/utf8"
)

// Fill returns head followed by pieces, which are separated by spaces. It begins a new line, indented by the width of
// head, before each piece that would end beyond the given column. It never breaks a piece.
func Fill(head string, pieces []string, columns int) string {
	indent := utf8.RuneCountInString(head)
	text, column := head, indent
	for i, piece := range pieces {
		width := utf8.RuneCountInString(piece)
		switch {
		case i == 0:
		case column+1+width > columns:
			text += "\n" + strings.Repeat(" ", indent)
			column = indent
		default:
			text += " "
			column++
		}

		text += piece
		column += width
	}
	return text
}

var (
	// shellWord matches a word, in which quotes and backticks may enclose spaces. An apostrophe after a letter opens no
	// quote, so that "the host's" stays prose.
	shellWord = regexp.MustCompile(`(?:\w'|'[^']*'|"[^"]*"|` + "`[^`]*`" + `|\\.|\S)+`)
	// program matches the first word of the commands that hints advise without backticks. dev/repocheck compares it
	// with its list of hints.
	program = regexp.MustCompile(`^\(?(weft|docker|podman|nomad|sudo|\w+ctl|ip|ip6?tables\S*|nft|ufw|firewall-cmd|` +
		`modprobe|kill|fuser|nsenter|chmod|chown|curl|df|echo|sed|cp|mv|rm)$`)
	// clauseEnd matches a word that ends in punctuation. An address such as fd00:: does not.
	clauseEnd = regexp.MustCompile(`[^:][,;:]$`)
)

// WrapHint is [Fill] for a hint. Each command stays on one line, however long, so that it can be copied.
//
// Hints are plain text, also those from other hosts and releases, so their commands are recognized by form: a command
// is in backticks, or it reaches from a program's name to the end of the clause. Prose that looks like that is merely
// not wrapped.
func WrapHint(head, hint string, columns int) string {
	var pieces []string
	var previous string
	var inCommand, inComment bool
	for _, word := range shellWord.FindAllString(hint, -1) {
		startsCommand := program.MatchString(word)
		// A semicolon may also join two commands, and a shell comment runs to the end of the line.
		joinsCommands := startsCommand && strings.HasSuffix(previous, ";")
		continues := inCommand && (inComment || joinsCommands || !clauseEnd.MatchString(previous))
		if continues {
			pieces[len(pieces)-1] += " " + word
		} else {
			pieces = append(pieces, word)
		}

		previous, inCommand, inComment = word, continues || startsCommand, inComment || word == "#"
	}
	return Fill(head, pieces, columns)
}
