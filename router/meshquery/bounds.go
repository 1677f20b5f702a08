package meshquery

import (
	"bytes"
	"encoding/json"
	"encoding/json/jsontext"
	"errors"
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
	bounded, err := boundRows(encoded)
	if err != nil {
		return nil, err
	}
	// Unlike json.Marshal, this does not escape "<", which would make the rows exceed their limit again.
	var out bytes.Buffer
	encoder := json.NewEncoder(&out)
	encoder.SetEscapeHTML(false)
	err = encoder.Encode(bounded)
	return out.Bytes(), err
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
	in := jsontext.NewDecoder(bytes.NewReader(rows))
	if first, err := in.ReadToken(); err != nil || (first.Kind() != '[' && first.Kind() != 'n') {
		return reply{}, errors.New("the rows are not a list")
	}

	// The encoder writes each row as a value of its own, once that is complete, and ends it with a newline.
	var kept [][]byte
	var row bytes.Buffer
	out := jsontext.NewEncoder(&row)
	truncated := false
	for tokens := 0; in.StackDepth() > 0; tokens++ {
		token, err := in.ReadToken()
		if err != nil {
			return reply{}, err
		}
		if in.StackDepth() == 0 {
			break
		}

		if token.Kind() == '"' {
			token = jsontext.String(cleanText(token.String()))
		}
		if err := out.WriteToken(token); err != nil {
			return reply{}, err
		}

		if truncated = tokens >= maxAnswerTokens || out.OutputOffset() > maxAnswerBytes; truncated {
			break
		}
		if out.StackDepth() == 0 {
			kept = append(kept, bytes.Clone(bytes.TrimSpace(row.Bytes())))
			row.Reset()
		}
	}
	return reply{Rows: []byte("[" + string(bytes.Join(kept, []byte(","))) + "]"), Truncated: truncated}, nil
}

// cleanText makes a string one short line without control characters.
func cleanText(s string) string {
	const ellipsis = "…"
	if len(s) > maxTextBytes {
		s = strings.ToValidUTF8(s[:maxTextBytes-len(ellipsis)], "") + ellipsis
	}
	return report.OneLine(s)
}
