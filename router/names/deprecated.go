package names

import "weft/mesh"

// Base is the name that releases up to 0.14.0 used for [Names.FullState].
//
// Deprecated: Use [Names.FullState].
func (nk *Names) Base() []mesh.Draft { return nk.FullState() }
