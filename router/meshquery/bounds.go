package meshquery

import (
	"bytes"
	"encoding/json"
	"encoding/json/jsontext"
	"errors"
	"fmt"
	"slices"
	"strings"

	"weft/api/report"
)

// The limits of one answer, which suffice for about 1,500 containers.
const (
	maxAnswerBytes = 512 << 10
	// maxAnswerTokens limits the memory of the decoded rows, in which the two bytes "{}" become a whole struct.
	maxAnswerTokens = 64 << 10
	maxTextBytes    = 512
)

// encodeReply returns the reply that carries a slice of rows, or as many of the first as fit.
func encodeReply(rows any) ([]byte, error) {
	encoded, err := json.Marshal(rows)
	if err != nil {
		return nil, err
	}

	// The receiver applies all limits, so the sender only has to make the reply fit into a message.
	bounded := reply{Rows: encoded}
	if len(encoded) > maxAnswerBytes {
		if bounded, err = boundRows(encoded); err != nil {
			return nil, err
		}
	}
	// An encoder would parse the rows again, and escape "<", which would make them exceed their limit.
	return fmt.Appendf(nil, `{"rows":%s,"truncated":%t}`, bounded.Rows, bounded.Truncated), nil
}

// decodeReply stores another host's rows in the slice to which rows points. It trusts no limit that the host should
// have applied.
func decodeReply(body []byte, rows any) (truncated bool, err error) {
	var received reply
	if err := json.Unmarshal(body, &received); err != nil {
		return false, err
	}
	bounded, err := boundRows(received.Rows)
	if err != nil {
		return false, err
	}
	if err := json.Unmarshal(bounded.Rows, rows); err != nil {
		return false, err
	}

	// Some values can be decoded, but not encoded again, such as a time with the offset +24:00. One of them would fail
	// every response and page that lists it.
	_, err = json.Marshal(rows)
	return received.Truncated || bounded.Truncated, err
}

// boundRows copies a JSON array, up to the last row that is within the limits. It cleans each string, at any depth.
func boundRows(rows []byte) (reply, error) {
	// Unmarshal accepts duplicate names too, and the check is expensive.
	in := jsontext.NewDecoder(bytes.NewBuffer(rows), jsontext.AllowDuplicateNames(true))
	if first, err := in.ReadToken(); err != nil || (first.Kind() != '[' && first.Kind() != 'n') {
		return reply{}, errors.New("the rows are not a list")
	}

	out := append(make([]byte, 0, min(len(rows), maxAnswerBytes)), '[')
	endOfLastRow := len(out)
	for tokens := 0; in.StackDepth() > 0; tokens++ {
		start := in.InputOffset()
		token, err := in.ReadToken()
		if err != nil {
			return reply{}, err
		}
		if in.StackDepth() == 0 {
			break
		}

		// The source begins with the comma or colon before the token.
		source := rows[start:in.InputOffset()]
		if token.Kind() == '"' && !isPlain(source) {
			out = append(out, source[:bytes.IndexByte(source, '"')]...)
			out, _ = jsontext.AppendQuote(out, cleanText(token.String())) // the decoder has rejected invalid UTF-8
		} else {
			out = append(out, source...)
		}

		if tokens >= maxAnswerTokens || len(out) > maxAnswerBytes+len("[") {
			return reply{Rows: append(out[:endOfLastRow], ']'), Truncated: true}, nil
		}
		if in.StackDepth() == 1 {
			endOfLastRow = len(out)
		}
	}
	return reply{Rows: append(out, ']')}, nil
}

// isPlain reports whether a JSON string is short, printable ASCII without escapes, and so needs no cleaning.
func isPlain(source []byte) bool {
	isSpecial := func(c byte) bool { return c < ' ' || c > '~' || c == '\\' }
	return len(source) <= maxTextBytes && !slices.ContainsFunc(source, isSpecial)
}

// cleanText makes a string one short line without control characters.
func cleanText(s string) string {
	const ellipsis = "…"
	if len(s) > maxTextBytes {
		s = strings.ToValidUTF8(s[:maxTextBytes-len(ellipsis)], "") + ellipsis
	}
	return report.OneLine(s)
}
