package userspace

import (
	"bytes"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"unsafe"

	"golang.org/x/sys/unix"
)

func TestJoinerWriteErrors(t *testing.T) {
	for _, tc := range []struct {
		name              string
		coalesced, single unix.Errno
		writes, arrive    int
		logged            string
	}{
		{"a kernel that refuses coalesced packets", unix.EINVAL, 0, 7, 6, "upgrade the kernel"},
		{"invalid packets", unix.EINVAL, unix.EINVAL, 8, 0, "invalid argument"},
		{"no memory", unix.ENOMEM, unix.ENOMEM, 2, 0, "cannot allocate memory"},
		{"a link that is down", unix.EIO, unix.EIO, 2, 0, ""},
	} {
		t.Run(tc.name, func(t *testing.T) {
			var log strings.Builder
			var sent, arrived [][]byte
			writes := 0
			w := newCoalescer(&tunQueue{}, slog.New(slog.NewTextHandler(&log, nil)))
			w.write = func(vs []unix.Iovec) unix.Errno {
				writes++
				if len(vs) > 2 {
					return tc.coalesced
				}
				if tc.single == 0 {
					arrived = append(arrived, bytes.Clone(unsafe.Slice(vs[1].Base, vs[1].Len)))
				}
				return tc.single
			}

			for i := range 6 {
				p := tcpPacket(false, uint16(i), uint32(100*i), tcpACK, bytes.Repeat([]byte{byte(i)}, 100))
				sent = append(sent, bytes.Clone(p))
				w.addPacket(p)
				if i%3 == 2 {
					w.flush()
				}
			}
			if writes != tc.writes || !slices.EqualFunc(arrived, sent[:tc.arrive], bytes.Equal) {
				t.Errorf("%d writes, want %d; arrived: %x", writes, tc.writes, arrived)
			}
			if got := log.String(); !strings.Contains(got, tc.logged) || strings.Count(got, "\n") != min(len(tc.logged), 1) {
				t.Errorf("logged %q, want one line with %q", got, tc.logged)
			}
		})
	}
}

func TestTakesCoalescedTunnels(t *testing.T) {
	for release, want := range map[string]bool{"6.8.4": false, "6.8.0-45-generic": false, "6.8.5": true, "6.12-rc1": true, "": false} {
		if got := takesCoalescedTunnels(release); got != want {
			t.Errorf("takesCoalescedTunnels(%q) = %v, want %v", release, got, want)
		}
	}
}
