// Package endpoints is the bookkeeping of the Docker network driver. It is pure: it does no I/O, reads no clock and
// starts no goroutine. The caller serializes access, and stores the endpoints that have joined.
//
// Docker connects a container to a network with the calls RequestAddress, CreateEndpoint and Join, and disconnects it
// with Leave, DeleteEndpoint and ReleaseAddress. After a failure it skips to the calls that undo the earlier steps. The
// calls for one endpoint are ordered, but those for different endpoints interleave freely.
//
// The first and the last call carry only an address, and addresses are reused: weft keeps the address of a stopped
// container, and may hand it out again before Docker has released it. So an address never identifies an endpoint
// here. [Leases] has one lease for each RequestAddress, and follows it through the other calls by the endpoint's
// ID. A release can end only a lease that has no endpoint.
//
// [Request.Match] decides which kept addresses a request may get. The functions on a list of [Endpoint] track the
// networks of one container.
package endpoints
