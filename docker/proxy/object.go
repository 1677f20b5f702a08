package proxy

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
)

// object is a JSON object that preserves the order of its fields and, apart from whitespace, the text of
// unchanged values.
type object []field

type field struct {
	name  string
	value json.RawMessage
}

// parseObject parses a JSON object. Empty input and null yield an empty object. Duplicate fields are an error,
// because Docker matches names case-insensitively and merges the values.
func parseObject(text json.RawMessage) (obj object, err error) {
	if len(text) == 0 || string(text) == "null" {
		return nil, nil
	}

	decoder := json.NewDecoder(bytes.NewReader(text))
	if opening, err := decoder.Token(); err != nil || opening != json.Delim('{') {
		return nil, errors.Join(err, errors.New("expected a JSON object"))
	}

	seen := map[string]bool{}
	for decoder.More() {
		name, err := decoder.Token()
		if err != nil {
			return nil, err
		}
		// The decoder accepts only strings as names.
		f := field{name: name.(string)}
		if err := decoder.Decode(&f.value); err != nil {
			return nil, err
		}

		// Going through upper case also folds ſ and the Kelvin sign.
		folded := strings.ToLower(strings.ToUpper(f.name))
		if seen[folded] {
			return nil, fmt.Errorf("field %s appears twice", f.name)
		}
		seen[folded] = true
		obj = append(obj, f)
	}

	// Consume the closing brace, so that a truncated object is an error.
	_, err = decoder.Token()
	return obj, err
}

func (o object) indexOf(name string) int {
	return slices.IndexFunc(o, func(f field) bool { return strings.EqualFold(f.name, name) })
}

// get returns the value of a field, or nil.
func (o object) get(name string) json.RawMessage {
	if i := o.indexOf(name); i >= 0 {
		return o[i].value
	}
	return nil
}

// set replaces or adds a field. The value must be encodable as JSON.
func (o *object) set(name string, value any) {
	if i := o.indexOf(name); i >= 0 {
		(*o)[i].value = encode(value)
	} else {
		*o = append(*o, field{name, encode(value)})
	}
}

// MarshalJSON writes the fields as they were read.
func (o object) MarshalJSON() ([]byte, error) {
	b := []byte{'{'}
	for i, f := range o {
		if i > 0 {
			b = append(b, ',')
		}
		b = append(append(append(b, encode(f.name)...), ':'), f.value...)
	}
	return append(b, '}'), nil
}

// encode is like json.Marshal, but does not escape HTML characters.
func encode(value any) json.RawMessage {
	var b bytes.Buffer
	e := json.NewEncoder(&b)
	e.SetEscapeHTML(false)
	// Encoding cannot fail for the types used here.
	_ = e.Encode(value)
	return bytes.TrimSpace(b.Bytes())
}
