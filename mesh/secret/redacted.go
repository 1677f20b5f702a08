package secret

import (
	"fmt"
	"log/slog"
)

// hidden is all that a Secret or a Token prints.
const hidden = "(secret)"

// redacted gives the struct that embeds it the methods that hide its value from all printers and encoders.
type redacted struct{}

// String hides the value, as all the methods below do.
func (redacted) String() string { return hidden }

// GoString hides the value from %#v.
func (redacted) GoString() string { return hidden }

// Format hides the value from every verb of fmt.
func (redacted) Format(f fmt.State, _ rune) { _, _ = f.Write([]byte(hidden)) }

// LogValue hides the value from slog.
func (redacted) LogValue() slog.Value { return slog.StringValue(hidden) }

// MarshalText hides the value from text encoders.
func (redacted) MarshalText() ([]byte, error) { return []byte(hidden), nil }

// MarshalJSON hides the value from encoding/json.
func (redacted) MarshalJSON() ([]byte, error) { return []byte(`"` + hidden + `"`), nil }
