package report

import (
	"strings"

	"weft/internal/abridge"
	"weft/internal/hint"
)

// Notice is a condition that needs an operator's attention. Programs decide by its code; the message
// and the hint may be reworded.
type Notice struct {
	Code    NoticeCode `json:"Code"`
	Message string     `json:"Message"`
	Hint    string     `json:"Hint,omitempty"` // what to do
}

// NoticeCode identifies the kind of a notice. Codes are stable.
type NoticeCode string

// The router's notice codes. Those that come from package mesh have the values of mesh.NoticeCode.
const (
	NoticeAccessClosed       NoticeCode = "access-closed"
	NoticeAccessNames        NoticeCode = "access-names"
	NoticeAccessUncopied     NoticeCode = "access-uncopied"
	NoticeAddressConflict    NoticeCode = "address-conflict"
	NoticeAddressLost        NoticeCode = "address-lost"
	NoticeBootstrapRefused   NoticeCode = "bootstrap-refused"
	NoticeBridgeDefaults     NoticeCode = "bridge-defaults"
	NoticeBridgeOption       NoticeCode = "bridge-option-ignored"
	NoticeContainerDown      NoticeCode = "container-down"
	NoticeDeadHosts          NoticeCode = "dead-hosts"
	NoticeDefaultSubnet      NoticeCode = "default-subnet-differs"
	NoticeDeparted           NoticeCode = "departed"
	NoticeDNSServerCutOff    NoticeCode = "dns-server-cut-off"
	NoticeDockerUnreachable  NoticeCode = "docker-unreachable"
	NoticeEvictedHostRefused NoticeCode = "evicted-host-refused"
	NoticeExposeFailed       NoticeCode = "expose-failed"
	NoticeForeignSource      NoticeCode = "foreign-source"
	NoticeHostnameCollision  NoticeCode = "hostname-collision"
	NoticeIPAMBlocked        NoticeCode = "ipam-blocked"
	NoticeIPAMInitIgnored    NoticeCode = "ipam-init-ignored"
	NoticeIPv6ClientsHidden  NoticeCode = "ipv6-clients-hidden"
	NoticeKeyConflict        NoticeCode = "key-conflict"
	NoticeLabelInvalid       NoticeCode = "label-invalid"
	NoticeLimitNear          NoticeCode = "limit-near"
	NoticeLimitReached       NoticeCode = "limit-reached"
	NoticeMulticastFailed    NoticeCode = "multicast-failed"
	NoticeNamesStale         NoticeCode = "names-stale"
	NoticeNetworkConflict    NoticeCode = "network-conflict"
	NoticeNetworkJoinFailed  NoticeCode = "network-join-failed"
	NoticeNodeAddress        NoticeCode = "node-address"
	NoticeNodeExposed        NoticeCode = "node-exposed"
	NoticeOldRelease         NoticeCode = "old-release"
	NoticeOptionIgnored      NoticeCode = "option-ignored"
	NoticeOrphanedRange      NoticeCode = "orphaned-range"
	NoticeOverloaded         NoticeCode = "overloaded"
	NoticePodmanDNS          NoticeCode = "podman-dns"
	NoticePortAmbiguous      NoticeCode = "port-ambiguous"
	NoticeQuorumAtRisk       NoticeCode = "quorum-at-risk"
	NoticeReconcileFailed    NoticeCode = "reconcile-failed"
	NoticeRefusedByMember    NoticeCode = "refused-by-member"
	NoticeRemovalPaused      NoticeCode = "removal-paused"
	NoticeRewriteUnused      NoticeCode = "dns-rewrite-unused"
	NoticeRingNearlyFull     NoticeCode = "ring-nearly-full"
	NoticeRouteOverlap       NoticeCode = "route-overlap"
	NoticeRouterDown         NoticeCode = "router-down"
	NoticeRuntimeCallFailed  NoticeCode = "runtime-call-failed"
	NoticeSettingUnavailable NoticeCode = "setting-unavailable"
	NoticeSpaceAtRisk        NoticeCode = "space-at-risk"
	NoticeStateCorrupt       NoticeCode = "state-corrupt"
	NoticeStateLost          NoticeCode = "state-lost"
	NoticeStateStale         NoticeCode = "state-stale"
	NoticeSubnetOverlap      NoticeCode = "subnet-overlap"
	NoticeTakeoverPending    NoticeCode = "takeover-pending"
	NoticeUDPBlocked         NoticeCode = "udp-blocked"
)

// hintSeparator precedes the hint in the text of a notice, as in api.Describe.
const hintSeparator = "; try: "

// String renders the notice as `weft status` and Router.Notices show it.
func (n Notice) String() string {
	if n.Hint == "" {
		return n.Message
	}
	return n.Message + hintSeparator + n.Hint
}

// Compare orders notices by their text.
func (n Notice) Compare(o Notice) int { return strings.Compare(n.String(), o.String()) }

// ErrorNotice turns an error and its hints into a notice whose message starts with prefix.
func ErrorNotice(code NoticeCode, prefix string, err error) Notice {
	return Notice{code, prefix + strings.ReplaceAll(err.Error(), "\n", "; "), strings.Join(hint.All(err), "; ")}
}

// NewNotices returns a notice with the same code and hint for each message.
func NewNotices(code NoticeCode, hint string, messages ...string) (out []Notice) {
	for _, m := range messages {
		out = append(out, Notice{code, m, hint})
	}
	return out
}

// maxNoticesPerCode keeps a mistake that thousands of labels or ports share from burying the other notices.
const maxNoticesPerCode = 50

// AddNotices adds notices to NoticeDetails, and their text to Notices. It bounds their length, and their number for
// each code.
func (r *Router) AddNotices(notices ...Notice) {
	count := map[NoticeCode]int{}
	for _, n := range notices {
		count[n.Code]++
		if count[n.Code] > maxNoticesPerCode {
			continue
		}
		if count[n.Code] == maxNoticesPerCode {
			n.Message += " (any further notices of this kind are omitted)"
		}

		n.Message, n.Hint = abridge.Message(n.Message), abridge.Message(n.Hint)
		r.NoticeDetails, r.Notices = append(r.NoticeDetails, n), append(r.Notices, n.String())
	}
}
