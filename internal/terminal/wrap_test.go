package terminal

import (
	"slices"
	"strings"
	"testing"
)

func TestWrapHint(t *testing.T) {
	got := WrapHint("try: ", "start that host, or connect to another host of the mesh: weft connect HOST", 40)
	want := "try: start that host, or connect to\n     another host of the mesh:\n     weft connect HOST"
	if got != want {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}
}

// In a terminal of one column, each "|" of these hints becomes a line break, and no other space does.
var hintsWithBreaks = []string{
	"run|`weft doctor`|there",
	"after|a|minute,|run|weft rmpeer host2;|or|wait",
	"systemctl restart weft,|or|else:|kill $(cat /run/weft/weft.lock); weft launch --resume",
	"the|host's|rules:|nft 'insert rule a { tcp, udp } accept; insert rule b'",
	`nsenter -n -t "$(docker inspect -f '{{.State.Pid}}' db)" sh -c 'nft list ruleset; iptables-save'`,
	`docker start 'it'\''s; here' && ip route add fd00:: dev weft`,
	"iptables-legacy -I INPUT -j ACCEPT # save this, or a reboot undoes it",
	"remove|it|(docker network rm shop),|and|retry",
}

func TestCommandsStayOnOneLine(t *testing.T) {
	for _, hint := range hintsWithBreaks {
		got := WrapHint("", strings.ReplaceAll(hint, "|", " "), 1)
		if got = strings.ReplaceAll(got, "\n", "|"); got != hint {
			t.Errorf("got  %s\nwant %s", got, hint)
		}
	}
}

func FuzzWrapHint(f *testing.F) {
	for _, hint := range hintsWithBreaks {
		f.Add(strings.ReplaceAll(hint, "|", " "), 30)
	}
	f.Add("weft 'unclosed `quote \\", -1)

	f.Fuzz(func(t *testing.T, hint string, columns int) {
		if got := WrapHint("", hint, columns); !slices.Equal(strings.Fields(got), strings.Fields(hint)) {
			t.Errorf("the words of %q have changed: %q", hint, got)
		}
	})
}
