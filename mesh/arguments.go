package mesh

import (
	"strings"
	"unicode"

	"weft/peer"
)

// Arguments returns a function that names a host in the command of a hint. That is its nickname if commands resolve
// it to this host, and else its peer ID. An evicted host yields its nickname to a member.
func (s *State) Arguments() func(peer.ID) string {
	nicknames, users := make(map[peer.ID]string, len(s.Hosts)), make(map[string]int, 2*len(s.Hosts))
	for _, evicted := range []bool{false, true} {
		for _, h := range s.Hosts {
			users[h.ID.String()] = 2
			if (h.Liveness == Evicted) == evicted { // an ID hides an equal nickname
				users[h.Record.Nickname]++
			}
		}
		for _, h := range s.Hosts {
			if name := h.Record.Nickname; (h.Liveness == Evicted) == evicted && users[name] == 1 && isShellWord(name) {
				nicknames[h.ID] = name
			}
		}
	}
	return func(id peer.ID) string {
		if name, ok := nicknames[id]; ok {
			return name
		}
		return id.String()
	}
}

// isShellWord reports whether a nickname can be pasted into a shell. Other hosts choose theirs.
func isShellWord(name string) bool {
	return name != "" && name[0] != '-' && !strings.ContainsFunc(name, func(r rune) bool {
		return !unicode.IsLetter(r) && !unicode.IsDigit(r) && !strings.ContainsRune("-_.", r)
	})
}

// argumentsLocked names hosts for a command, as [State.Arguments] does.
func (m *members) argumentsLocked(ids ...peer.ID) string {
	st := State{Hosts: []Host{{ID: m.id, Record: Record{Nickname: m.o.Nickname}}}}
	for id, h := range m.hosts {
		st.Hosts = append(st.Hosts, Host{ID: id, Record: h.rec}) // whoever runs the command may not consider it evicted
	}
	argument, words := st.Arguments(), make([]string, len(ids))
	for i, id := range ids {
		words[i] = argument(id)
	}
	return strings.Join(words, " ")
}
