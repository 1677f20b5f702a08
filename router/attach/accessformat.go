package attach

import (
	"encoding/json"
	"strings"
)

// storedAccess is Access in the state file. Release 0.3.0 wrote no Networks, and drops it when it rewrites the rules.
type storedAccess struct {
	plainAccess
	Networks bool `json:",omitempty"` // the rules may use NAME.NETWORK
}

// plainAccess is Access without its JSON methods.
type plainAccess Access

// MarshalJSON implements [json.Marshaler].
func (x Access) MarshalJSON() ([]byte, error) {
	return json.Marshal(storedAccess{plainAccess(x), !x.Literal && strings.Contains(x.Rules, ".")})
}

// UnmarshalJSON implements [json.Unmarshaler].
func (x *Access) UnmarshalJSON(b []byte) error {
	var stored storedAccess
	err := json.Unmarshal(b, &stored)
	*x = Access(stored.plainAccess)
	x.Literal = !stored.Networks && strings.Contains(x.Rules, ".")
	return err
}
