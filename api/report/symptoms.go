package report

import "slices"

// unreachableSymptoms are the notices that follow from other hosts not answering.
var unreachableSymptoms = []NoticeCode{
	NoticeDeadHosts, NoticeOrphanedRange, NoticeQuorumAtRisk, NoticeRemovalPaused, NoticeRingNearlyFull,
	NoticeRouterDown, NoticeSpaceAtRisk, NoticeStateStale, NoticeTakeoverPending, NoticeUDPBlocked,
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
		if !isRepeated && !slices.Contains(unreachableSymptoms, n.Code) {
			r.AddNotices(n)
		}
		refusalKept = refusalKept || isRefusal
	}
}
