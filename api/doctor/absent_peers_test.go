package doctor

import (
	"testing"

	"weft/api/report"
)

func TestRebootedAlone(t *testing.T) {
	full := report.Notice{Code: report.NoticeSpaceAtRisk, Message: "0 free", Hint: "weft rmpeer --force host2"}
	room := full
	room.Message = "many are free"
	room.SetCause(report.StoppedPeers)

	const remove = "weft prime --alone && weft rmpeer --force host2"
	for name, tt := range map[string]struct {
		peer             string
		ipam             report.IPAMCode
		space            report.Notice
		check, text, try string
	}{
		"the peer is stopped":   {report.PeerLeft, report.IPAMReady, room, "", "1 stopped", ""},
		"the peer has vanished": {report.PeerUnseen, report.IPAMReady, room, "links", "host2 is not responding", remove},
		"allocation is blocked": {report.PeerLeft, report.IPAMAwaitingPeer, room, "mesh", "may be stale", "prime --alone"},
		"no address is free":    {report.PeerLeft, report.IPAMReady, full, "mesh", "0 free", remove},
	} {
		t.Run(name, func(t *testing.T) {
			f := healthy()
			r := &f.Report.Router
			r.Connections, r.Peers = nil, r.Peers[:2]
			r.Peers[1].State = tt.peer
			addNotices(r, report.NoticeStateStale, "weft prime --alone", "may be stale")
			addNotices(r, report.NoticeQuorumAtRisk, "weft rmpeer --force host2", "the IPAM quorum is lost")
			r.AddNotices(tt.space)
			f.Report.IPAM.Electors, f.Report.IPAM.ReachableElectors = []string{"a1", "b2"}, 1
			f.Report.IPAM.SetState(report.IPAMState{Code: tt.ipam, Message: string(tt.ipam)})

			oneFinding(t, Examine(f), tt.check, tt.text, tt.try)
		})
	}
}
