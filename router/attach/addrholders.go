package attach

import (
	"weft/router/payload"
)

// AddrHolders returns the holder of each of this host's addresses. An address that Docker has requested has none until
// a container takes it.
func (cs *Containers) AddrHolders() (all []payload.Holder) {
	for _, a := range cs.store.all() {
		if isDockerReservation(a.Key) {
			continue
		}
		h := payload.Holder{ID: payload.HolderID(a.Key)}
		if a.isPod() && !a.Workload.NoPod {
			h.Pod = a.Workload.UID
			if h.Pod == "" || len(h.Pod) > payload.MaxPodUID {
				h.Pod = payload.UnknownPod
			}
		}
		for _, p := range a.Addrs {
			h.Addr = p.Addr()
			all = append(all, h)
		}
	}
	return all
}
