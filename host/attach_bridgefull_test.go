package host

import (
	"errors"
	"fmt"
	"testing"
)

// When the Linux bridge runs out of ports, Attach reports that and leaves nothing behind.
func TestBridgeIsFull(t *testing.T) {
	h := newTestHost(t)
	h.apply()
	for i := 0; i < 511; i += 73 { // a few at a time, for busy machines
		h.sh(fmt.Sprintf(`for i in $(seq %d %d); do echo "link add p$i master weft type veth peer name q$i
link set q$i master weft"; done | ip -batch -`, i+1, i+73))
	}

	last, refused := newSpace(t), newSpace(t)
	h.attach(last, "last", "10.32.0.1/12")
	h.in(func() {
		_, err := h.h.Attach(h.port(refused, "refused", "10.32.0.2/12"))
		if !errors.Is(err, errBridgeFull) {
			t.Errorf("Attach to a full bridge: %v", err)
		}
	})
	if out, err := h.try("ip", "link", "show", VethName("refused")); err == nil {
		t.Errorf("it has left %s", out)
	}

	h.detach(last, "last")
	h.attach(refused, "refused", "10.32.0.2/12")
}
