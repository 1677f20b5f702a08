package nft

import (
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/google/nftables"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"weft/dev/testenv"
)

// enterNamespace moves the test's goroutine to a new network namespace, which ends with it.
func enterNamespace(t *testing.T) {
	t.Helper()
	testenv.NeedRoot(t)
	runtime.LockOSThread()
	if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
		t.Fatal(err)
	}
}

func override[T any](t *testing.T, limit *T, value T) {
	was := *limit
	*limit = value
	t.Cleanup(func() { *limit = was })
}

// sampleTable returns a table with the given numbers of rules and set elements.
func sampleTable(rules, elements int) Table {
	var addrs []netip.Addr
	for i := range elements {
		addrs = append(addrs, netip.AddrFrom4([4]byte{10, 0, byte(i >> 8), byte(i)}))
	}
	chain := Chain{Name: "sample"}
	for i := range rules {
		chain.Rules = append(chain.Rules, NewRule(fmt.Sprint("rule ", i), Accept))
	}
	return Table{Family: nftables.TableFamilyINet, Sets: []Set{AddrSet("addrs", addrs)}, Chains: []Chain{chain}}
}

// eachWriter runs f with a Writer that owns its tables, and with one that does not.
func eachWriter(t *testing.T, f func(*testing.T, *Writer)) {
	for _, owned := range []bool{false, true} {
		t.Run(fmt.Sprint("owned=", owned), func(t *testing.T) {
			enterNamespace(t)
			w := NewWriter(slog.New(slog.DiscardHandler), func(Table) bool { return false })
			if owned {
				own(t, w)
				defer w.Release()
			}
			f(t, w)
		})
	}
}

func TestUnansweredRequestTimesOut(t *testing.T) {
	enterNamespace(t)
	s, err := Open()
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()

	usual := requestTimeout
	override(t, &requestTimeout, time.Millisecond)
	s.Conn()
	if _, err := s.netlinkConn.Receive(); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("waiting for a reply that never comes returns %v", err)
	}

	requestTimeout = -time.Second
	if _, err := NewConn().ListTables(); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("a request on its own socket returns %v after its deadline", err)
	}

	requestTimeout = usual
	if _, err := s.Generation(); err != nil {
		t.Errorf("the socket is unusable after a timeout: %v", err)
	}
}

func TestTimeoutKeepsOwnership(t *testing.T) {
	enterNamespace(t)
	w := NewWriter(slog.New(slog.DiscardHandler), func(Table) bool { return false })
	own(t, w)
	defer w.Release()
	first, second := sampleTable(1, 1), sampleTable(1, 2)
	if err := w.Reconcile(first); err != nil {
		t.Fatal(err)
	}

	usual := requestTimeout
	override(t, &requestTimeout, -time.Second)
	if _, err := w.Change(second, first.Kernel()); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("a write after its deadline returns %v", err)
	}

	requestTimeout = usual
	other := NewConn()
	other.DelTable(first.ID())
	if err := Flush(other); !errors.Is(err, unix.EPERM) {
		t.Errorf("deleting the table through another socket returns %v", err)
	}
	if err := w.Reconcile(second); err != nil {
		t.Error(err)
	}
}

func TestTableDecidesAfterTimeout(t *testing.T) {
	enterNamespace(t)
	written := sampleTable(2, 2)
	if _, err := written.Write(NewConn(), KernelTable{}); err != nil {
		t.Fatal(err)
	}
	onlySets := written
	onlySets.Chains = nil

	for name, c := range map[string]struct {
		have, want Table
		committed  bool
	}{
		"created":             {Table{}, written, true},
		"changed":             {sampleTable(3, 3), written, true},
		"part changed":        {Table{}, onlySets, true},
		"rule not added":      {written, sampleTable(3, 2), false},
		"element not added":   {written, sampleTable(2, 3), false},
		"element not deleted": {written, sampleTable(2, 1), false},
		"chain not deleted":   {written, onlySets, false},
		"table not deleted":   {written, Table{}, false},
	} {
		err := written.confirmWrite(os.ErrDeadlineExceeded, c.want.Kernel(), c.have.Kernel())
		if (err == nil) != c.committed {
			t.Errorf("%s: the result is %v", name, err)
		}
	}
}

// In a user namespace, the sysctls cap the buffers.
func TestSmallBuffers(t *testing.T) {
	eachWriter(t, func(t *testing.T, w *Writer) {
		usual := bufferSize
		override(t, &bufferSize, 32<<10)
		fits := sampleTable(400, 1)
		conn := NewConn()
		other := fits
		other.Suffix = "other"
		if _, err := other.Write(conn, KernelTable{}); !errors.Is(err, unix.ENOBUFS) {
			t.Fatalf("the replies should overflow the buffer, but the write returns %v", err)
		}

		if err := w.Reconcile(fits); err != nil {
			t.Errorf("a committed transaction whose replies were lost returns %v", err)
		}

		tooLarge := sampleTable(1, 10000)
		if err := w.Reconcile(tooLarge); err == nil || !strings.Contains(err.Error(), "net.core.wmem_max") {
			t.Errorf("a transaction that does not fit returns %v", err)
		}
		now, err := fits.Read(NewConn())
		if err != nil || !now.reflectsChange(fits.Kernel(), tooLarge.Kernel()) {
			t.Errorf("a part of that transaction was written (%v)", err)
		}

		bufferSize = usual
		if err := w.Reconcile(tooLarge); err != nil {
			t.Errorf("with larger buffers: %v", err)
		}
	})
}

// A kernel that is short of memory answers a whole transaction with one error. That is a refusal, not a timeout.
func TestRefusalHidesLaterTimeouts(t *testing.T) {
	replies := 0
	conn, _ := nftables.New(nftables.WithTestDial(func(request []netlink.Message) ([]netlink.Message, error) {
		if len(request) > 0 {
			return nil, unix.ENOMEM
		}
		replies++
		return nil, os.ErrDeadlineExceeded
	}))
	_, err := sampleTable(3, 1).Write(conn, KernelTable{})
	if replies == 0 || !errors.Is(err, unix.ENOMEM) || errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("after %d timeouts, the write returns %v", replies, err)
	}
}

// own makes w the owner of its tables. It skips the test only on a kernel that lacks table ownership.
func own(t *testing.T, w *Writer) {
	t.Helper()
	err := w.Own()
	if errors.Is(err, errors.ErrUnsupported) {
		t.Skip(err)
	}
	if err != nil {
		t.Fatal(err)
	}
}
