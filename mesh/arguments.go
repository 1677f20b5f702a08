package mesh

import (
	"strings"
	"unicode"

	"weft/peer"
)

// CLINamer returns a function that names a host in a suggested command, such as `weft evict NAME`. The name is the
// host's nickname if the command would resolve that to this host, and otherwise its peer ID. If a member and an evicted
// host share a nickname, it means the member.
func (s *State) CLINamer() func(peer.ID) string {
	// Nicknames need not be unique, so count the hosts that have each one.
	isID := make(map[string]bool, len(s.Hosts))
	memberCount := make(map[string]int, len(s.Hosts)) // by nickname
	hostCount := make(map[string]int, len(s.Hosts))   // the same, with the evicted hosts
	for _, h := range s.Hosts {
		isID[h.ID.String()] = true
		hostCount[h.Record.Nickname]++
		if h.Liveness != Evicted {
			memberCount[h.Record.Nickname]++
		}
	}

	nicknames := make(map[peer.ID]string, len(s.Hosts))
	for _, h := range s.Hosts {
		name := h.Record.Nickname
		namesakes := memberCount[name]
		if h.Liveness == Evicted {
			namesakes = hostCount[name]
		}
		// A peer ID takes precedence over an equal nickname.
		unique := namesakes == 1 && !isID[name]
		if unique && isShellWord(name) {
			nicknames[h.ID] = name
		}
	}

	return func(id peer.ID) string {
		if name, ok := nicknames[id]; ok {
			return name
		}
		return id.String()
	}
}

// isShellWord reports whether a nickname can be pasted into a command, which refuses "." and "..". Other hosts choose
// theirs.
func isShellWord(name string) bool {
	return strings.Trim(name, ".") != "" && name[0] != '-' && !strings.ContainsFunc(name, func(r rune) bool {
		return !unicode.IsLetter(r) && !unicode.IsDigit(r) && !strings.ContainsRune("-_.", r)
	})
}

// commandArgsLocked names hosts for a command, as [State.CLINamer] does.
func (m *members) commandArgsLocked(ids ...peer.ID) string {
	st := State{Hosts: []Host{{ID: m.id, Record: Record{Nickname: m.opts.Nickname}}}}
	for id, h := range m.hosts {
		// Liveness is left out, because the host that runs the command may not consider this one evicted.
		st.Hosts = append(st.Hosts, Host{ID: id, Record: h.rec})
	}

	argument := st.CLINamer()
	words := make([]string, len(ids))
	for i, id := range ids {
		words[i] = argument(id)
	}
	return strings.Join(words, " ")
}
