package mesh

import (
	"encoding/binary"
	"math"
	"time"

	"weft/mesh/wire"
)

// extEphemeral is the record extension of an ephemeral host: Options.Ephemeral in seconds, as u32.
const extEphemeral uint8 = 17

// Ephemeral returns how long the host may be absent before it is removed, or 0 if it is not ephemeral.
func (r Record) Ephemeral() time.Duration {
	if b, _ := r.findExtension(extEphemeral); len(b) == 4 {
		return time.Duration(binary.BigEndian.Uint32(b)) * time.Second
	}
	return 0
}

// ephemeralExtension encodes an absence for Record.Ephemeral.
func ephemeralExtension(absence time.Duration) wire.TLV {
	seconds := uint32(min(math.Ceil(absence.Seconds()), math.MaxUint32))
	return wire.TLV{Type: extEphemeral, Value: binary.BigEndian.AppendUint32(nil, seconds)}
}
