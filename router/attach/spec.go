package attach

import (
	"cmp"
	"context"
	"slices"
	"strconv"
	"strings"
	"time"

	"weft/api"
	"weft/docker"
	"weft/host"
	"weft/internal/wait"
)

// Spec describes a running container, or a bare network namespace, independently of its runtime.
// Docker, the CNI and netavark plugins, the netns: and pid: arguments, and [Own] each build one, and applySpec alone
// interprets it.
type Spec struct {
	// Key identifies the attachment, and determines its [Runtime].
	Key string
	// Name is the container's name, from which its DNS name is derived. It may be empty.
	Name string
	// NetNS is the path of the network namespace.
	NetNS string
	// NSID is the [host.NetNSID] of NetNS. It reveals when the path comes to refer to another namespace.
	NSID string
	// Hostname and Domainname are set if the user chose them. If they form a name in the mesh domain,
	// that becomes the DNS name.
	Hostname, Domainname string
	// Labels determine the access rules, balanced names and catalog tags, and with Ports the SRV and TXT records.
	Labels map[string]string
	Ports  []Port
	Health Health

	container docker.Container // zero for other runtimes
	workload  workloadInfo     // zero unless the CNI or netavark plugin attaches it
	aliases   []string         // likewise
}

// Port is a port that a container exposes.
type Port struct {
	Number uint16
	Proto  string // "tcp", "udp" or "sctp"
}

// Health is the state of the current run of a container. The zero value is healthy.
type Health struct {
	StartedAt     time.Time
	Checked       bool          // the container has a health check
	Pending       bool          // the check has no result yet
	Failing       bool          // the check fails
	StopSignalled time.Time     // when the container was told to stop; zero if it was not
	StopTimeout   time.Duration // how long it may take to stop; negative for no limit
}

// Runtime returns what manages the namespace.
func (t Spec) Runtime() Runtime { return runtimeOf(t.Key) }

func (t Spec) withoutDNS() bool { return t.Labels[LabelWithoutDNS] == "true" }

// applySpec copies the health, services and DNS settings of a running container. It leaves the name,
// the namespace and the addresses to the caller.
func (a *attachment) applySpec(t Spec, domain string) {
	a.starting = false
	a.readReadiness(t.Health, time.Now())
	a.Offers, _ = offers(t, domain) // Attach returns the warnings
	a.Balance, _ = balancedNames(t.Labels, domain)
	a.Affinity, _ = clientAffinity(t.Labels)
	a.WithoutDNS = t.withoutDNS()
	a.Access = a.Access.withLabels(t.Key, t.Labels)
	if t.Runtime() == RuntimeDocker {
		a.applyDocker(t.container, domain)
		a.applyIPv6(t.container)
	} else {
		a.applyWorkload(t, domain)
	}
	a.applyOneOff(t, domain)
	a.Labels = readLabels(t, a.Aliases, domain)
	if len(a.OneOff) > 0 {
		a.Labels = labelState{Warnings: a.Labels.Warnings}
	}
}

// sameDetails reports whether a and b agree in everything that applySpec may change while a container runs.
// Only a change that it notices is stored and announced.
func (a *attachment) sameDetails(b *attachment) bool {
	return a.starting == b.starting && a.Unhealthy == b.Unhealthy && a.HostsFile == b.HostsFile &&
		slices.Equal(a.Servers, b.Servers) && slices.Equal(a.Offers, b.Offers) &&
		slices.Equal(a.Aliases, b.Aliases) && a.Docker.equal(b.Docker) && a.WithoutDNS == b.WithoutDNS &&
		a.Labels.equal(b.Labels) && slices.Equal(a.Balance, b.Balance) && a.Readiness.equal(b.Readiness) &&
		a.NoIPv6 == b.NoIPv6 && slices.Equal(a.PublishedIPv6, b.PublishedIPv6) &&
		a.Affinity == b.Affinity && a.Access == b.Access && slices.Equal(a.OneOff, b.OneOff)
}

// resolve builds the Spec for a Docker name or ID, netns:/path or pid:N. The container must be running.
func resolve(ctx context.Context, engine *docker.Client, name string) (Spec, error) {
	var t Spec
	switch {
	case name == "":
		return t, api.BadRequest("weft help attach", "no container was specified")
	case runtimeOf(name) == RuntimeNetNS:
		t.Key, t.NetNS = name, namespaceOf(name)
		if !strings.HasPrefix(t.NetNS, "/") {
			return t, api.BadRequest("for example netns:/run/netns/blue",
				"%q is not an absolute path to a network namespace", name)
		}
		return checkNamespace(t)
	case runtimeOf(name) == RuntimeProcess:
		pid, err := strconv.Atoi(strings.TrimPrefix(name, pidPrefix))
		if err != nil || pid < 1 {
			return t, api.BadRequest("for example pid:4711", "%q is not a process ID", name)
		}
		t.Key, t.NetNS = name, pidNetNS(pid)
		return checkNamespace(t)
	case runtimeOf(name).isWorkload():
		return t, managedByRuntime(name)
	}
	return resolveDocker(ctx, engine, name)
}

// displayName returns the name to use in messages.
func (t Spec) displayName() string { return cmp.Or(t.Name, t.Key) }

// same returns an error if a later lookup of the same name found another container, or a new run of this one.
func (t Spec) same(later Spec) error {
	if later.Key == t.Key && later.NSID == t.NSID {
		return nil
	}
	return &api.Error{
		Msg:  t.displayName() + " exited or restarted while it was being attached",
		Tip:  "run the command again",
		Code: 409,
	}
}

// checkAlive returns an error if the namespace is gone.
func (t Spec) checkAlive() error {
	later := t
	later.NSID, _ = host.NetNSID(t.NetNS)
	return t.same(later)
}

// whileAlive returns a context that is also canceled when the container exits. It polls the namespace, because
// Docker may not respond and does not know bare namespaces.
func (t Spec) whileAlive(ctx context.Context) (context.Context, func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	go func() { // exits when ctx is canceled
		for range wait.Ticks(ctx, namespacePoll) {
			if err := t.checkAlive(); err != nil {
				cancel(err)
			}
		}
	}()
	return ctx, func() { cancel(nil) }
}

func pidNetNS(pid int) string { return "/proc/" + strconv.Itoa(pid) + "/ns/net" }

// checkNamespace returns t with its NSID set. It rejects paths that are not network namespaces, and the host's
// own namespace.
func checkNamespace(t Spec) (Spec, error) {
	var err error
	if t.NSID, err = host.NetNSID(t.NetNS); err != nil {
		return t, &api.Error{
			Msg:  t.displayName() + " is not an accessible network namespace on this host",
			Err:  err,
			Tip:  "list namespaces with `ls /run/netns` or processes with `ps`, then attach netns:/path or pid:N",
			Code: 404,
		}
	}
	own, err := host.NetNSID("/proc/self/ns/net")
	if err != nil {
		return t, err
	}
	if t.NSID == own {
		return t, &api.Error{
			Msg:  t.displayName() + " is in the host's network namespace, so it cannot have a mesh address",
			Tip:  "specify a container or another network namespace",
			Code: 409,
		}
	}
	return t, nil
}
