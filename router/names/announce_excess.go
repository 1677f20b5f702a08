package names

import (
	"cmp"
	"slices"
	"strings"

	"weft/dns"
	"weft/router/payload"
)

const (
	// headroom is how many entries a cut leaves free. New workloads and networks then fit without another cut,
	// which would change the records of the others.
	headroom = 600
	// minQuota is how many records each workload may keep, however full the oplog is.
	minQuota = 32
)

// isProjectRecord reports whether k announces a container's Compose project.
func isProjectRecord(k payload.NameKey) bool {
	return k.Type == payload.TypeTXT && strings.HasPrefix(k.Name, dns.ProjectName(k.Container)+".")
}

// cutSpare removes as many spare records from names as is necessary to leave headroom entries free, so that they
// neither displace nor delay any other entry. It returns how many there were, and how many it has removed.
func cutSpare(names map[payload.NameKey]bool, room int, isSpare func(payload.NameKey) bool) (all, removed int) {
	var records []payload.NameKey
	for k := range names {
		if isSpare(k) {
			records = append(records, k)
		}
	}

	removed = min(len(records), len(names)+headroom-room)
	if removed <= 0 {
		return len(records), 0
	}

	// A fixed order removes the same records each time, so that an unchanged state needs no new entries.
	slices.SortFunc(records, payload.NameKey.Compare)
	for _, k := range records[:removed] {
		delete(names, k)
	}
	return len(records), removed
}

// cutExcess removes records from names if there are more than room, until headroom entries are free or only small
// workloads remain. It cuts the largest workloads to an equal quota, and returns how many records each has lost. It
// never removes static records, or the marks of subnets and health.
func cutExcess(names map[payload.NameKey]bool, room int) map[string]int {
	if len(names) <= room {
		return nil
	}

	workloads := map[string][]payload.NameKey{}
	for k := range names {
		if k.Owner() != "" && !k.IsMark() {
			workloads[k.Container] = append(workloads[k.Container], k)
		}
	}

	quota := equalQuota(workloads, len(names)+headroom-room)
	lost := map[string]int{}
	for container, records := range workloads {
		for _, k := range overQuota(records, quota) {
			delete(names, k)
			lost[container]++
		}
	}
	return lost
}

// equalQuota returns the highest limit per workload that removes excess records, but at least minQuota.
func equalQuota(workloads map[string][]payload.NameKey, excess int) int {
	quota := minQuota
	countBySize := map[int]int{}
	for _, records := range workloads {
		countBySize[len(records)]++
		quota = max(quota, len(records))
	}

	// Start at the largest workload's size. Lowering the quota by one removes one record from each workload that has
	// reached it.
	for atQuota := 0; excess > 0 && quota > minQuota; quota-- {
		atQuota += countBySize[quota]
		excess -= atQuota
	}
	return quota
}

// overQuota sorts one workload's records by importance, and returns those that exceed its quota.
func overQuota(records []payload.NameKey, quota int) []payload.NameKey {
	if len(records) <= quota {
		return nil
	}

	// The main names are cut last: the container's canonical name, ID.NAME, which marks it as such, and the targets of
	// its SRV records.
	mainNames := map[string]bool{}
	for _, k := range records {
		if name, isMarker := strings.CutPrefix(k.Name, k.Container+"."); isMarker {
			mainNames[k.Name], mainNames[name] = true, true
		} else if k.Type == payload.TypeSRV {
			mainNames[k.Data] = true
		}
	}

	slices.SortFunc(records, func(a, b payload.NameKey) int {
		return cmp.Or(
			cmp.Compare(cutRank(a, mainNames), cutRank(b, mainNames)),
			cmp.Compare(a.Port, b.Port),
			a.Compare(b),
		)
	})

	// A name keeps all of its addresses and balance marks, or none. So a cut among them moves up to the name's first
	// record.
	firstCut := records[quota]
	if isAddressOrBalanceMark(firstCut) {
		quota = slices.IndexFunc(records, func(k payload.NameKey) bool { return k.Name == firstCut.Name })
	}
	return records[quota:]
}

// recordRank orders a workload's records. The highest rank is cut first.
type recordRank int

const (
	rankMainName recordRank = iota
	rankOtherName
	rankHTTPPort // the port that the catalog prefers
	rankLabelledPort
	rankText
	rankUnlabelledPort
)

func cutRank(k payload.NameKey, mainNames map[string]bool) recordRank {
	switch {
	case isAddressOrBalanceMark(k) && mainNames[k.Name]:
		return rankMainName
	case isAddressOrBalanceMark(k):
		return rankOtherName
	case k.Type != payload.TypeSRV:
		return rankText
	case isUnlabelledPort(k):
		return rankUnlabelledPort
	case strings.HasPrefix(k.Name, "_http._tcp."):
		return rankHTTPPort
	}
	return rankLabelledPort
}

func isAddressOrBalanceMark(k payload.NameKey) bool {
	return k.Type == payload.TypeAddr || k.Data == dns.BalanceMark || k.Data == dns.AffinityMark
}

// isUnlabelledPort reports whether k is the SRV record of a port that a workload only exposes.
func isUnlabelledPort(k payload.NameKey) bool {
	return k.Type == payload.TypeSRV && k.Owner() != "" && !strings.HasPrefix(k.Name, "_")
}

// Omitted returns how many records of each local workload are left out because the oplog has no room for them, by
// [payload.NameKey.Container]. The caller must not modify the result.
func (n *Names) Omitted() map[string]int {
	if want := n.wanted.Load(); want != nil {
		return want.omitted
	}
	return nil
}
