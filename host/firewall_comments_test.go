package host

import (
	"errors"
	"strings"
	"testing"
)

// iptables stores a comment as a match extension, and configuration tools such as Puppet put one on every rule.
const withComment = " -m comment --comment managed"

func TestRulesWithComments(t *testing.T) {
	t.Parallel()
	newNode := func(t *testing.T, setup string) *testHost {
		h := newTestHost(t)
		h.c.Node.Enabled = true
		h.sh(setup)
		return h
	}

	t.Run("a node does not override a final drop", func(t *testing.T) {
		t.Parallel()
		h := newNode(t, "iptables -A FORWARD -j DROP"+withComment)
		if err := h.tryApply(); !errors.Is(err, ErrBlocked) {
			t.Errorf("Apply = %v, want ErrBlocked", err)
		}
		if before, _, _ := strings.Cut(h.sh("iptables -S FORWARD"), "-j DROP"); strings.Contains(before, "weft") {
			t.Errorf("a rule of weft precedes the drop:\n%s", before)
		}
	})

	t.Run("accept rules of iptables-legacy open a node", func(t *testing.T) {
		t.Parallel()
		h := newNode(t, "iptables-legacy -P FORWARD DROP; iptables-legacy -A FORWARD -i weft+ -j ACCEPT"+withComment)
		if err := h.tryApply(); err != nil {
			t.Errorf("Apply = %v, want no obstacle", err)
		}
	})

	t.Run("exceptions to a final drop of iptables-legacy count", func(t *testing.T) {
		t.Parallel()
		h := newNode(t, `iptables-legacy -N MESH; iptables-legacy -A MESH -i weft+ -j ACCEPT
			iptables-legacy -A FORWARD -j MESH; iptables-legacy -A FORWARD -j DROP`+withComment)
		if err := h.tryApply(); err != nil {
			t.Errorf("Apply = %v, want no obstacle", err)
		}
	})

	t.Run("another match beside the comment is a condition", func(t *testing.T) {
		t.Parallel()
		h := newNode(t, "iptables-legacy -P FORWARD DROP; iptables-legacy -A FORWARD -i weft+ -j ACCEPT"+
			withComment+" -m conntrack --ctstate ESTABLISHED")
		if err := h.tryApply(); !errors.Is(err, ErrBlocked) {
			t.Errorf("Apply = %v, want ErrBlocked", err)
		}
	})
}
