package report

import "slices"

// Cause is a condition that explains notices, which are then its symptoms.
type Cause string

// The causes. Status and doctor omit the symptoms of a Refusal. Doctor finds the others among its facts.
const (
	Refusal      Cause = "refusal"       // see [Router.Refused]
	DeadHosts    Cause = "dead hosts"    // doctor reports those hosts instead
	FailingDisk  Cause = "failing disk"  // doctor reports the disk instead
	StoppedPeers Cause = "stopped peers" // all other hosts were stopped on purpose, so doctor only warns
)

// OneWayPath is the cause that a host's packets arrive, but that it gets none from this host. Doctor reports the path
// instead.
func OneWayPath(peerID string) Cause { return Cause("one-way path to " + peerID) }

// SetCause makes n the symptom of one more cause than the other notices with its code. Only the router's own process
// sees that, because the cause is not encoded.
func (n *Notice) SetCause(cause Cause) { n.cause = cause }

// IsSymptom reports whether one of the causes would explain n.
func IsSymptom(n Notice, causes ...Cause) bool {
	return slices.ContainsFunc(causes, func(c Cause) bool {
		return c == n.cause || slices.Contains(ProblemOf(n).symptomOf, c)
	})
}

// HasNotice reports whether there is a notice with one of the codes.
func (r Router) HasNotice(codes ...NoticeCode) bool {
	return slices.ContainsFunc(r.NoticeDetails, func(n Notice) bool { return slices.Contains(codes, n.Code) })
}

// Refused reports whether other members refuse this host, for example because it was evicted. They then seem dead
// from here although they are healthy, so advice about them would be wrong.
func (r Router) Refused() bool { return r.HasNotice(NoticeRefusedByMember, NoticeDeparted) }

// OmitSymptoms removes the notices that only follow from other members refusing this host: see [Router.Refused].
func (r *Router) OmitSymptoms() {
	if !r.Refused() {
		return
	}

	all := r.NoticeDetails
	refusalKept := false
	r.Notices, r.NoticeDetails = nil, nil
	for _, n := range all {
		// Every member repeats the refusal, so only the first is kept.
		isRefusal := n.Code == NoticeRefusedByMember
		isRepeated := isRefusal && refusalKept
		if !isRepeated && !IsSymptom(n, Refusal) {
			r.AddNotices(n)
		}
		refusalKept = refusalKept || isRefusal
	}
}
