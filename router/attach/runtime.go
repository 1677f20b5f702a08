package attach

import (
	"strings"

	"weft/internal/workload"
	"weft/router/report"
)

// Runtime identifies what manages the network namespace of an attachment.
type Runtime int

// The runtimes.
const (
	RuntimeUnknown Runtime = iota // written by a later release; treated as a bare namespace
	RuntimeDocker                 // a Docker container
	RuntimeNetNS                  // a namespace given by its path
	RuntimeProcess                // the namespace of a process
	RuntimeOwn                    // a namespace of the router, which disappears when the router exits
	RuntimeNone                   // an address reservation, without a namespace
	RuntimeCNI                    // attached by the CNI plugin
	RuntimePodman                 // attached by the netavark plugin
)

// Key prefixes. The runtime is part of the key because the key is all that identifies an interface in
// the kernel when the state file is lost. The key of a Docker container is its bare ID.
const (
	netnsPrefix = "netns:"
	pidPrefix   = "pid:"
	ownPrefix   = "weft:"
	heldPrefix  = "held:"
)

// runtimeOf returns the runtime of the attachment with the given key.
func runtimeOf(key string) Runtime {
	switch prefix := key[:strings.IndexByte(key, ':')+1]; prefix {
	case "":
		return RuntimeDocker
	case netnsPrefix:
		return RuntimeNetNS
	case pidPrefix:
		return RuntimeProcess
	case ownPrefix:
		return RuntimeOwn
	case heldPrefix:
		return RuntimeNone
	case workload.CNI + ":":
		return RuntimeCNI
	case workload.Podman + ":":
		return RuntimePodman
	}
	return RuntimeUnknown
}

func (a *attachment) runtime() Runtime { return runtimeOf(a.Key) }

func (a *attachment) isDocker() bool { return a.runtime() == RuntimeDocker }

func (r Runtime) isWorkload() bool { return r == RuntimeCNI || r == RuntimePodman }

func (r Runtime) isBare() bool { return r == RuntimeNetNS || r == RuntimeProcess }

func (a *attachment) isWorkload() bool { return a.runtime().isWorkload() }

// isPod reports whether the attachment is a Kubernetes pod, which the CNI plugin names POD.NAMESPACE.
func (a *attachment) isPod() bool { return a.runtime() == RuntimeCNI && strings.Contains(a.Name, ".") }

func (a *attachment) isOwn() bool { return a.runtime() == RuntimeOwn }

func (a *attachment) isReservation() bool { return a.runtime() == RuntimeNone }

// namespaceOf returns the namespace path that a key contains, or "" if it contains none.
func namespaceOf(key string) string {
	switch runtimeOf(key) {
	case RuntimeProcess:
		return "/proc/" + strings.TrimPrefix(key, pidPrefix) + "/ns/net"
	case RuntimeNetNS:
		return strings.TrimPrefix(key, netnsPrefix)
	}
	return ""
}

// shortKey returns the form of a key that tables and the oplog use: the short ID of a
// container, or else the whole key.
func shortKey(key string) string {
	if runtimeOf(key) == RuntimeDocker && len(key) > 12 {
		return key[:12]
	}
	return report.ShortContainer(key)
}
