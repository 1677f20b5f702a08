// Package netlab builds test hosts from Linux namespaces. Each host has network, mount and UTS namespaces, a
// private /run, /etc, /var/lib and /sys, and one link (eth0) to the lab's switch. Links can be partitioned,
// captured, and given seeded loss, latency and a rate limit. A host can run a real dockerd.
//
// Close stops all of a lab's processes and removes its files. Only processes and the lab's open files keep the
// namespaces alive, so a crashed lab leaves only child processes and files, which Sweep removes at the start of
// the next run.
//
// Hosts are not otherwise isolated: they share process IDs, /proc, /dev, /tmp, cgroups and kernel limits with the
// machine. The package knows nothing of weft except its underlay port and state directory.
//
// # Finding a lab's processes
//
// The kernel reuses namespace inode numbers, so they cannot identify a dead lab. Instead, three markers carry the
// lab's random ID: an inherited environment variable, a directory in the private /run (visible through
// /proc/PID/root), and the parent cgroup of a host's containers. The lab's owner is identified by its process ID
// and start time, stored in /run/weft-netlab/ID.json.
//
// # Concurrency
//
// Namespaces are per thread. Work inside a host runs on a new OS thread that enters the host's namespaces and is
// then discarded. No parent-death signal is used, because it would fire when that thread exits.
//
// There is one goroutine per process started by Start, one per Capture, and three per impaired link; Close stops
// them all. Lab.mu guards the lab's resources and cabling.mu the switch; they are never held together. All
// exported methods are safe for concurrent use.
package netlab
