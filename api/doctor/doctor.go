// Package doctor evaluates facts about a host or container, and reports each problem with a suggested fix.
//
// It performs no I/O: the router gathers the facts, and queries other hosts for their results.
//
// To add a check of the host, write a function from [Facts] to results, and list it in [Examine]. If it needs a new
// fact, add a field to Facts, and set it in Service.gatherFacts in router/diagnostics/facts.go. A check of a
// container belongs in [ExamineContainer]. A notice needs no code here: its entry in api/report/problems.go says how
// doctor treats it.
package doctor

import (
	"cmp"
	"time"

	"weft/api/report"
)

// Result is the outcome of one check on one host: a pass, or a single problem.
type Result struct {
	Host  string `json:"host"`  // the host on which to fix the problem
	Check string `json:"check"` // what was examined: "firewall", "disk", …
	OK    bool   `json:"ok"`
	Text  string `json:"text"`
	Try   string `json:"try,omitempty"` // the suggested fix
	// Note marks a pass that reports something as down, which may be intended.
	Note bool `json:"note,omitempty"`
	// ProbeOn names the host that can probe an allowed connection, if the source is not on this one.
	ProbeOn string `json:"probeOn,omitempty"`
}

// Facts are what a running router knows about its host.
type Facts struct {
	Report report.Report
	// Program is the version of the requesting CLI; it is empty if another host sent the request.
	Program string
	// Errors are the failures of the last reconciliation. Their Host and OK fields are unset.
	Errors   []Result
	Overlaps []string // descriptions of local networks that overlap the mesh
	// Closing lists local firewalls that may drop WireGuard packets, each with the command that opens the port.
	Closing []Result
	Disk    Disk
	Engine  Engine
	Others  []Other // the hosts that were queried
	// OneWay has the IDs of the hosts whose packets arrive, but that answer no ping.
	OneWay []string

	Networks Networks
	Removed  []RemovedAddress

	// NarrowInterfaces names, by peer ID, the local interfaces that make a tunnel's MTU too low for IPv6.
	NarrowInterfaces map[string]string

	Conntrack Conntrack
	// Access holds the findings about access rules, for which the router asks other hosts.
	Access []Result
}

// Disk is the file system of the state directory.
type Disk struct {
	Dir   string
	Free  uint64 // bytes
	Error string // why the directory is not writable
	InRAM bool   // it is a tmpfs
}

// Engine is the state of the Docker daemon.
type Engine struct {
	API   string // the negotiated API version
	Error string // why it is not responding
	// Wanted is true if Docker is expected to run: the operator configured it, its socket exists, or its containers
	// are on the mesh.
	Wanted bool
}

// Other is what another host reports about itself.
type Other struct {
	Host    string
	Version string
	Ahead   time.Duration // how far its clock is ahead of this host's
	Error   string        // why the request failed
}

// Good returns the result of a check that passed.
func Good(check, text string) Result { return Result{Check: check, OK: true, Text: text} }

// Warning returns a pass that has a suggestion.
func Warning(check, text, try string) Result {
	return Result{Check: check, OK: true, Text: text, Try: try}
}

// Note reports that something is down. It is not a problem, because that may be intended.
func Note(check, text, try string) Result {
	return Result{Check: check, OK: true, Note: true, Text: text, Try: try}
}

// Bad returns a problem and its suggested fix.
func Bad(check, text, try string) Result { return Result{Check: check, Text: text, Try: try} }

// Examine runs all checks for a host whose router is running. It reports a cause once, and omits its symptoms.
func Examine(f Facts) []Result {
	var out []Result
	// The output has this order: first the notes about what is down, and then the checks of this host.
	checks := []func(Facts) []Result{
		noteLostServices, noteDeadPorts, noteIdleContainers,
		checkMesh, checkVersions, checkTunnelProcess, checkDisk, checkEngine, checkNetworks, checkRemovedAddresses,
		checkEgress, checkKernel, checkFirewall, checkRoutes, checkAddresses, checkNames,
		checkLinks, checkOldIdentities, checkClock, checkClients, checkServices, checkNode,
	}

	f.Report.Router.OmitSymptoms()
	// A host that works alone after a reboot has no connections, so the check of the links would not see its absent
	// peers.
	if f.allocatesUnconfirmed() {
		f.Report.Router.Connections = f.withAbsentPeers()
	}

	for _, check := range checks {
		out = append(out, check(f)...)
	}
	out = append(out, f.Access...)

	// Hints that remove a host need an earlier step in two situations.
	if f.Report.Router.HasNotice(report.NoticeStateStale) {
		advisePrimeFirst(out)
	}
	if f.hasAbsentPeers() {
		adviseConnectFirst(out)
	}
	for i, r := range out {
		// Some errors and notices have no hint of their own.
		if !r.OK && r.Try == "" {
			out[i].Try = "see `weft logs --tail 50` and docs/troubleshooting.md"
		}
	}

	return At(f.hostName(), out)
}

// At sets the host of the results that have none.
func At(host string, rs []Result) []Result {
	for i := range rs {
		rs[i].Host = cmp.Or(rs[i].Host, host)
	}
	return rs
}

func (f Facts) hostName() string { return cmp.Or(f.Report.Router.Nickname, f.Report.Router.ID) }

// Problems counts the failed checks.
func Problems(rs []Result) (n int) {
	for _, r := range rs {
		if !r.OK {
			n++
		}
	}
	return n
}

// errorsOf returns those of f.Errors that belong to a check.
func (f Facts) errorsOf(check string) (out []Result) {
	for _, e := range f.Errors {
		if e.Check == check {
			out = append(out, e)
		}
	}
	return out
}
