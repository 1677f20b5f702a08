package attach

import "testing"

func TestHintNamesABareNamespace(t *testing.T) {
	a := &attachment{Key: "netns:/run/netns/web", running: true, Labels: labelState{Tags: []string{"traefik.enable=true"}}}
	h := joined(t)
	h.store.with(func(tx *storeTx) { tx.setInMemory(a) })
	_, notices := h.Tags()
	if want := "weft dns-add netns:/run/netns/web -h NAME"; len(notices) != 1 || notices[0].Hint != want {
		t.Errorf("got %+v, want the hint %q", notices, want)
	}
}
