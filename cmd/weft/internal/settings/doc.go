// Package settings defines the flags of weft launch, and decides which value each of them has.
//
// A [Setting] is a flag that outlives its launch. Three types hold settings:
//
//   - [File] is /etc/default/weft, which the administrator writes.
//   - [Saved] is STATE-DIR/launch.json, which weft launch replaces and weft set edits.
//   - [Values] is the result: each setting's value and source. Those of the last router are stored as the last
//     good values, to which [File.FallBack] returns.
//
// [Layers] combines the command line, the environment, the file and the saved flags, and [Flags.Config] validates the
// result. A [Change] is a request of weft set. The package starts no router, prints nothing and has no goroutines.
package settings

import (
	"fmt"

	"weft/api"
)

// fail returns an error with a hint for resolving it.
func fail(hint, format string, args ...any) error {
	return &api.Error{Err: fmt.Errorf(format, args...), HintText: hint}
}
