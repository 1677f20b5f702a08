package space

import "weft/mesh"

// Base is the name that releases up to 0.14.0 used for [Space.FullState].
//
// Deprecated: Use [Space.FullState].
func (sp *Space) Base() []mesh.Draft { return sp.FullState() }
