package mesh

import (
	"testing"

	"weft/peer"
)

func TestArguments(t *testing.T) {
	cases := []struct {
		nickname string
		live     Liveness
		usable   bool
	}{
		{"host1.example", Alive, true},
		{"büro", Failed, true},
		{"twin", Alive, false},
		{"twin", Failed, false},
		{"stolen", Evicted, true},
		{"replaced", Evicted, false},
		{"replaced", Alive, true},
		{"", Alive, false},
		{"--force", Alive, false},
		{"x;reboot", Alive, false},
		{"$(reboot)", Alive, false},
		{peer.ID{1}.String(), Alive, false},
	}
	var st State
	for i, c := range cases {
		st.Hosts = append(st.Hosts, Host{ID: peer.ID{byte(i + 1)}, Record: Record{Nickname: c.nickname}, Liveness: c.live})
	}

	argument := st.CLINamer()
	for i, c := range cases {
		id := st.Hosts[i].ID
		if got := argument(id); (c.usable && got != c.nickname) || (!c.usable && got != id.String()) {
			t.Errorf("the %v host %q is named %q", c.live, c.nickname, got)
		}
	}
}
