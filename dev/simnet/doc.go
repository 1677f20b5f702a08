// Package simnet is an in-memory network for tests. It provides hosts, streams and datagrams behind net.Listener,
// net.Conn and net.PacketConn. Links can drop, duplicate, delay and reorder packets, driven by one seed, and can
// be partitioned in one or both directions. Hosts can be paused, and their traffic is counted.
//
// It guarantees the following:
//
//   - No call blocks forever on a dead host: a dial ends with its context, and a datagram is lost.
//   - Errors are *net.OpError, wrapping syscall.ECONNREFUSED where a real host would refuse.
//   - Buffers are bounded: a stream's writer blocks with 256 KiB in flight, and a full datagram queue drops.
//   - Streams are reliable and react to loss like TCP: a lost packet or SYN is retransmitted with exponential
//     backoff, data no sooner than after two round trips, and blocks the data behind it. Data written during a
//     partition arrives at the first retransmission after it heals. Acknowledgements can be lost too: if the
//     return path is cut, a stream stalls silently when its window is full.
//   - A host's uplink bandwidth can be limited (SetUplink). Its streams share it packet by packet; its
//     datagrams are not delayed.
//
// It does not otherwise model bandwidth, congestion or routing. With the same seed, the n-th packet in each
// direction has the same fate. Which packet is the n-th, and the order of simultaneous arrivals, depend on the
// callers and the Go scheduler. A host can fail silently (Crash) or visibly (Kill, like a process that exits while
// its kernel keeps running).
//
// The package starts no goroutines. Deliveries use time.AfterFunc, so they run in fake time inside a
// testing/synctest bubble. One mutex per Net guards the topology and the random source, and one per stream
// direction guards its data. The Net's mutex is never acquired while a stream's is held.
package simnet
