package oplog

// KindGrant is the name that releases up to 0.14.0 used for [KindIPAM].
//
// Deprecated: Use [KindIPAM].
const KindGrant = KindIPAM
