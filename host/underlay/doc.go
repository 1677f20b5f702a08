// Package underlay answers questions about the host's other networks: its addresses, routes and MTUs, and the ranges
// that are taken. It leaves out weft's own interfaces and routes.
//
// It reads the calling thread's network namespace on every call, changes nothing there, and keeps no state.
package underlay
