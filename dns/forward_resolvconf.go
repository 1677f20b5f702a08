package dns

import (
	"bytes"
	"cmp"
	"io"
	"log/slog"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"time"
)

const (
	defaultResolvConf = "/etc/resolv.conf"
	// systemdConf lists the upstream servers of systemd-resolved.
	systemdConf   = "/run/systemd/resolve/resolv.conf"
	maxServers    = 6
	maxResolvConf = 64 << 10
	// recheckInterval is the minimum interval between reads of the files.
	recheckInterval = time.Second
)

// upstreamList provides the upstream servers, either configured or from resolv.conf.
type upstreamList struct {
	fixed                 []netip.AddrPort // nil: use the files
	confPath, systemdPath string
	recheckInterval       time.Duration
	ownAddrs              func() []netip.AddrPort
	onChange              func() // called when the files name other servers than before; may be nil
	log                   *slog.Logger

	mu        sync.Mutex // guards the fields below
	lastRead  time.Time
	raw       []byte // both files, as last read
	fromFiles []netip.AddrPort
}

func newUpstreamList(fixed []netip.AddrPort, conf string, own func() []netip.AddrPort, log *slog.Logger) *upstreamList {
	return &upstreamList{
		fixed:           fixed,
		confPath:        cmp.Or(conf, defaultResolvConf),
		systemdPath:     systemdConf,
		recheckInterval: recheckInterval,
		ownAddrs:        own,
		log:             log,
	}
}

// servers returns the upstream servers in order, except this server itself. The files are polled rather than
// watched, because they may be replaced by a rename, a bind mount or a network file system.
func (u *upstreamList) servers() []netip.AddrPort {
	if u.fixed != nil {
		return u.withoutSelf(u.fixed)
	}
	u.refresh()

	u.mu.Lock()
	defer u.mu.Unlock()
	return u.withoutSelf(u.fromFiles)
}

// refresh rereads the files if recheckInterval has passed.
func (u *upstreamList) refresh() {
	if u.fixed != nil {
		return
	}

	u.mu.Lock()
	defer u.mu.Unlock()
	if now := time.Now(); u.lastRead.IsZero() || now.Sub(u.lastRead) >= u.recheckInterval {
		u.lastRead = now
		u.loadLocked()
	}
}

// loadLocked reads the upstream servers from resolv.conf, and calls onChange if they differ from before. After a read
// error it keeps the previous servers.
func (u *upstreamList) loadLocked() {
	raw, err := readConf(u.confPath)
	if err != nil {
		// u.raw is nil only at the first attempt, so the warning is not repeated every second.
		if u.raw == nil {
			u.log.Warn("cannot read the upstream DNS servers", "path", u.confPath, "err", err)
			u.raw = []byte{}
		}
		return
	}

	servers := parseResolvConf(raw)
	if slices.ContainsFunc(servers, isSystemdStub) {
		// Query the servers behind the systemd-resolved stub directly, since the stub could forward back
		// here.
		if systemdRaw, err := readConf(u.systemdPath); err == nil {
			raw = append(append(raw, '\n'), systemdRaw...)
			servers = slices.Concat(parseResolvConf(systemdRaw), slices.DeleteFunc(servers, isSystemdStub))
		}
	}
	if u.raw != nil && bytes.Equal(raw, u.raw) {
		return
	}

	usable := make([]netip.AddrPort, 0, len(servers))
	for _, a := range servers {
		if ap := netip.AddrPortFrom(a, 53); !slices.Contains(usable, ap) && len(usable) < maxServers {
			usable = append(usable, ap)
		}
	}

	// The files may have changed without naming other servers.
	if u.raw == nil || !slices.Equal(usable, u.fromFiles) {
		u.log.Info("read the list of upstream DNS servers", "path", u.confPath, "servers", usable)
		// The servers of another network may have other answers.
		if u.raw != nil && u.onChange != nil {
			u.onChange()
		}
	}
	u.raw, u.fromFiles = raw, usable
}

// SearchDomains returns this host's search list, from the last "search" or "domain" line of resolv.conf(5).
func SearchDomains() []string {
	raw, err := readConf(defaultResolvConf)
	if err != nil {
		return nil
	}
	return searchDomains(raw)
}

func searchDomains(raw []byte) (domains []string) {
	for line := range strings.Lines(string(raw)) {
		if f := strings.Fields(line); len(f) > 1 && (f[0] == "search" || f[0] == "domain") {
			domains = slices.DeleteFunc(f[1:], func(d string) bool { _, err := ParseDomain(d); return err != nil })
		}
	}
	return domains
}

func readConf(path string) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return io.ReadAll(io.LimitReader(f, maxResolvConf))
}

func isSystemdStub(a netip.Addr) bool {
	return a == netip.AddrFrom4([4]byte{127, 0, 0, 53}) || a == netip.AddrFrom4([4]byte{127, 0, 0, 54})
}

// parseResolvConf returns the servers in a resolv.conf(5), in order. Like the C library, it skips lines that
// it does not understand.
func parseResolvConf(raw []byte) []netip.Addr {
	var servers []netip.Addr
	for line := range strings.Lines(string(raw)) {
		fields := strings.Fields(line)
		if len(fields) < 2 || fields[0] != "nameserver" {
			continue
		}
		addr, err := netip.ParseAddr(fields[1])
		if err != nil || addr.IsMulticast() {
			continue
		}

		// The unspecified address means this host.
		if addr.IsUnspecified() {
			addr = netip.IPv6Loopback()
			if !strings.Contains(fields[1], ":") {
				addr = localhost
			}
		}
		servers = append(servers, addr.Unmap())
	}
	return servers
}

// withoutSelf removes this server's own addresses, which would form a loop.
func (u *upstreamList) withoutSelf(servers []netip.AddrPort) []netip.AddrPort {
	own := u.ownAddrs()
	return slices.DeleteFunc(slices.Clone(servers), func(a netip.AddrPort) bool { return slices.Contains(own, a) })
}
