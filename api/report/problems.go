package report

// This file is the table of problems. Each notice code has one entry here, from which status and doctor learn how to
// treat it, and one row in docs/notices.md.

// These problems have the zero [Problem]: they fail doctor's check "mesh", and are the symptom of nothing. So do the
// values of mesh.NoticeCode that this file does not repeat.
const (
	NoticeAccessClosed       NoticeCode = "access-closed"
	NoticeAccessUncopied     NoticeCode = "access-uncopied"
	NoticeAddressConflict    NoticeCode = "address-conflict"
	NoticeAddressLost        NoticeCode = "address-lost"
	NoticeBootstrapRefused   NoticeCode = "bootstrap-refused"
	NoticeBridgeDefaults     NoticeCode = "bridge-defaults"
	NoticeClientSuspended    NoticeCode = "client-suspended"
	NoticeContainerDown      NoticeCode = "container-down"
	NoticeCopySuperseded     NoticeCode = "copy-superseded"
	NoticeDeparted           NoticeCode = "departed"
	NoticeDNSServerCutOff    NoticeCode = "dns-server-cut-off"
	NoticeExitBypassed       NoticeCode = "exit-bypassed"
	NoticeExposeFailed       NoticeCode = "expose-failed"
	NoticeForeignSource      NoticeCode = "foreign-source"
	NoticeHostnameCollision  NoticeCode = "hostname-collision"
	NoticeIPAMBlocked        NoticeCode = "ipam-blocked"
	NoticeIPAMInitIgnored    NoticeCode = "ipam-init-ignored"
	NoticeIPv6ClientsHidden  NoticeCode = "ipv6-clients-hidden"
	NoticeKeyConflict        NoticeCode = "key-conflict"
	NoticeLimitReached       NoticeCode = "limit-reached"
	NoticeMulticastFailed    NoticeCode = "multicast-failed"
	NoticeNetworkConflict    NoticeCode = "network-conflict"
	NoticeNetworkJoinFailed  NoticeCode = "network-join-failed"
	NoticeNoVirtualIP        NoticeCode = "no-virtual-ip"
	NoticeOldRelease         NoticeCode = "old-release"
	NoticeOptionIgnored      NoticeCode = "option-ignored"
	NoticeOverloaded         NoticeCode = "overloaded"
	NoticePodmanDNS          NoticeCode = "podman-dns"
	NoticePortAmbiguous      NoticeCode = "port-ambiguous"
	NoticeRefusedByMember    NoticeCode = "refused-by-member"
	NoticeRouteDown          NoticeCode = "route-down"
	NoticeRulesBypassed      NoticeCode = "rules-bypassed"
	NoticeRuntimeCallFailed  NoticeCode = "runtime-call-failed"
	NoticeSettingUnavailable NoticeCode = "setting-unavailable"
	NoticeStateCorrupt       NoticeCode = "state-corrupt"
	NoticeStateLost          NoticeCode = "state-lost"
	NoticeSubnetOverlap      NoticeCode = "subnet-overlap"
)

// These problems have another severity or check, or may be the symptom of the causes that follow the severity.
var (
	// Hosts that do not answer cause these, or seem to.
	NoticeDeadHosts       = declare("dead-hosts", Failure, Refusal)
	NoticeOrphanedRange   = declare("orphaned-range", Failure, Refusal)
	NoticeQuorumAtRisk    = declare("quorum-at-risk", Failure, Refusal, DeadHosts, StoppedPeers)
	NoticeRemovalPaused   = declare("removal-paused", Failure, Refusal)
	NoticeRouterDown      = declare("router-down", Failure, Refusal)
	NoticeSpaceAtRisk     = declare("space-at-risk", Failure, Refusal, DeadHosts)
	NoticeStateStale      = declare("state-stale", Failure, Refusal)
	NoticeTakeoverPending = declare("takeover-pending", Failure, Refusal)

	// Announcing a name writes to the state file.
	NoticeNamesStale = declare("names-stale", Failure, FailingDisk)

	// These belong to other checks than "mesh".
	NoticeLabelInvalid = declareIn("services", "label-invalid")
	NoticeNodeAddress  = declareIn("node", "node-address")
	NoticeNodeExposed  = declareIn("node", "node-exposed")

	// Nothing has stopped yet.
	NoticeLimitNear      = declare("limit-near", Warning)
	NoticeRingNearlyFull = declare("ring-nearly-full", Warning, Refusal)
	// The client may be another program than Traefik.
	NoticeCatalogWithheld = declare("catalog-labels-withheld", Warning)
	// The container is stopped.
	NoticeReplacementRefused = declare("replacement-refused", Warning)
	// Clients still get the public answers, and the target's host may be off on purpose.
	NoticeRewriteUnused = declare("dns-rewrite-unused", Warning)
	// All hosts may have the same setting, or use no default network.
	NoticeDefaultSubnet = declare("default-subnet-differs", Warning)

	// The client's file may have been edited.
	NoticeClientEndpointLost = declare("client-endpoint-lost", Note)
	// The container may need no names.
	NoticeExitWithoutDNS = declare("exit-without-dns", Note)

	// Doctor finds these from facts of its own, and reports them in more detail.
	NoticeAccessNames       = declare("access-names", Omitted)
	NoticeDockerUnreachable = declare("docker-unreachable", Omitted)
	NoticeReconcileFailed   = declare("reconcile-failed", Omitted)
	NoticeRouteOverlap      = declare("route-overlap", Omitted)
	NoticeSeveralCopies     = declare("several-copies", Omitted)
	NoticeUDPBlocked        = declare("udp-blocked", Omitted, Refusal)
	// The network works without the option.
	NoticeBridgeOption = declare("bridge-option-ignored", Omitted)
	// Refusing an evicted host is what the operator asked for.
	NoticeEvictedHostRefused = declare("evicted-host-refused", Omitted)
)

// Problem says how `weft doctor` treats the notices that have one code.
type Problem struct {
	Severity Severity
	Check    string // the check that reports them; empty: "mesh"

	symptomOf []Cause
}

// Severity says what a notice means for the result of `weft doctor`. Status shows notices of every severity.
type Severity int

// The severities.
const (
	Failure Severity = iota // doctor reports a problem
	Warning                 // doctor shows the notice, and passes
	Note                    // like Warning, but marked, because weft cannot see whether it matters
	Omitted                 // doctor does not show the notice
)

// problems is written only by the declarations above.
var problems = map[NoticeCode]Problem{}

// declare enters a problem of the check "mesh" in the table.
func declare(code NoticeCode, severity Severity, symptomOf ...Cause) NoticeCode {
	problems[code] = Problem{Severity: severity, symptomOf: symptomOf}
	return code
}

// declareIn enters a failure of another check in the table. That check must call Facts.noticeResults in package doctor.
func declareIn(check string, code NoticeCode) NoticeCode {
	problems[code] = Problem{Check: check}
	return code
}

// ProblemOf returns the table's entry for a notice. It is not a method, because templates could call that.
func ProblemOf(n Notice) Problem { return problems[n.Code] }
