package fakecore

import (
	"encoding/binary"

	"weft/mesh"
	"weft/mesh/wire"
)

// RecordWith returns the record of a host that advertises the given features.
func RecordWith(features mesh.Features) mesh.Record {
	const extFeatures = 16
	value := binary.LittleEndian.AppendUint64(nil, uint64(features))
	return mesh.Record{Ext: []wire.TLV{{Type: extFeatures, Value: value}}}
}
