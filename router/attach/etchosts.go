package attach

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/netip"
	"os"
	"strings"

	"golang.org/x/sys/unix"

	"weft/api"
	"weft/dns"
	"weft/internal/statedb"
)

const (
	hostsMark = "# weft"
	// hostsAdded marks the lines that --add-host requested.
	hostsAdded = "# weft, by --add-host"
	// hostsWas comments out another program's line, such as Docker's, that maps the container's name to a different
	// address.
	hostsWas = "# weft, while attached: "
	// maxHosts is the largest hosts file that is rewritten, in bytes. The container's root user controls its size.
	maxHosts = 1 << 20
)

// hostsFile describes a container's /etc/hosts. It is stored, so that the file can be restored while Docker
// does not respond.
type hostsFile struct{ Path, Hostname, Domainname string }

// rewriteHosts rewrites a container's hosts file unless Options.KeepHosts is set. The container must be locked.
func (cs *Containers) rewriteHosts(a *attachment) error {
	if a == nil || cs.o.KeepHosts {
		return nil
	}
	return a.rewriteHosts()
}

// rewriteHosts maps the container's hostname to its mesh addresses in /etc/hosts, if that was requested.
// Without addresses it restores the original lines. It edits the file in place, because the container has it
// bind-mounted and would not see a replacement.
func (a *attachment) rewriteHosts() error {
	if !a.RewriteHosts || a.HostsFile.Path == "" {
		return nil
	}
	var addrs []netip.Addr
	for _, p := range a.Addrs {
		addrs = append(addrs, p.Addr())
	}
	err := rewriteHosts(a.HostsFile.Path, a.HostsFile.Hostname, a.HostsFile.Domainname, addrs, a.AddHosts...)
	if len(addrs) == 0 && errors.Is(err, fs.ErrNotExist) {
		return nil // it was removed with its container
	}
	return err
}

// GiveHostsBack restores the hosts files of all containers in the state file at path, and returns an error for
// each failure. It changes nothing else, and does nothing if the state file cannot be read.
func GiveHostsBack(path string) (errs []error) {
	if _, err := os.Stat(path); err != nil {
		return nil // Open would create it
	}
	db, err := statedb.Open(path)
	if err != nil {
		return nil
	}
	defer db.Close()
	as, _ := loadAttachments(db.Load)
	for _, a := range as {
		a.Addrs = nil
		if err := a.rewriteHosts(); err != nil {
			errs = append(errs, fmt.Errorf("container %s: %w", shortKey(a.Key), err))
		}
	}
	return errs
}

// rewriteHosts rewrites a hosts file if it differs from the result of hostsWith.
func rewriteHosts(path, hostname, domain string, addrs []netip.Addr, more ...string) error {
	old, err := readHosts(path)
	if err != nil {
		return fmt.Errorf("read hosts file: %w", err)
	}
	text := hostsWith(old, hostname, domain, addrs, more...)
	if text == old {
		return nil
	}
	if err := writeHosts(path, old, text); err != nil {
		return fmt.Errorf("write hosts file: %w", err)
	}
	return nil
}

func readHosts(path string) (string, error) {
	f, err := openHosts(path, os.O_RDONLY)
	if err != nil {
		return "", err
	}
	defer f.Close()
	return hostsIn(f)
}

// hostsIn reads a hosts file, and refuses one that is larger than maxHosts.
func hostsIn(f *os.File) (string, error) {
	b, err := io.ReadAll(io.LimitReader(f, maxHosts+1))
	if err == nil && len(b) > maxHosts {
		err = fmt.Errorf("%s is larger than %d bytes", f.Name(), maxHosts)
	}
	return string(b), err
}

func writeHosts(path, old, text string) error {
	f, err := openHosts(path, os.O_WRONLY)
	if err != nil {
		return err
	}
	defer f.Close()
	if err := overwrite(f, old, text); err != nil {
		return err
	}
	return f.Close()
}

// inPlace is what overwrite needs of a file.
type inPlace interface {
	WriteAt(b []byte, off int64) (int, error)
	Truncate(size int64) error
}

// overwrite replaces the content of a file without truncating it first, because programs read it concurrently
// and the router may be killed. Shorter content is padded with empty lines, which are truncated last. If the
// disk is full, the old content is written back, which needs no extra space.
func overwrite(f inPlace, old, text string) error {
	put := func(text string, end int) (int, error) {
		return f.WriteAt([]byte(text+strings.Repeat("\n", max(0, end-len(text)))), 0)
	}
	if n, err := put(text, len(old)); err != nil {
		_, undone := put(old, n)
		return errors.Join(err, undone, f.Truncate(int64(len(old))))
	}
	return f.Truncate(int64(len(text)))
}

// openHosts opens a regular file and rejects anything else, without blocking on a FIFO. It does not follow
// symbolic links, because a container may be able to write to the directory of its hosts file.
func openHosts(path string, flag int) (*os.File, error) {
	f, err := os.OpenFile(path, flag|unix.O_NONBLOCK|unix.O_NOFOLLOW, 0)
	if errors.Is(err, unix.ELOOP) {
		err = fmt.Errorf("%s is a symbolic link, which is not followed", path)
	}
	if err != nil {
		return nil, err
	}
	info, err := f.Stat()
	if err == nil && !info.Mode().IsRegular() {
		err = fmt.Errorf("%s is not a regular file", path)
	}
	if err != nil {
		f.Close()
		return nil, err
	}
	return f, nil
}

func isAddr(s string) bool {
	_, err := netip.ParseAddr(s)
	return err == nil
}

// hostsWith returns the content of a hosts file with the mesh addresses for hostname and the extra lines in
// more. Lines that map hostname to other addresses are commented out. Without addresses it returns the original
// lines.
func hostsWith(old, hostname, domain string, addrs []netip.Addr, more ...string) string {
	short, _, _ := strings.Cut(hostname, ".")
	names := []string{hostname}
	if domain != "" {
		names = append(names, hostname+"."+domain)
	}
	if short != hostname {
		names = append(names, short)
	}
	end := "\t" + strings.Join(names, " ") + " " + hostsMark
	var b strings.Builder
	for _, a := range addrs {
		b.WriteString(a.String() + end + "\n")
	}
	for _, line := range more {
		if len(addrs) > 0 {
			fmt.Fprintf(&b, "%s %s\n", line, hostsAdded)
		}
	}
	for line := range strings.Lines(old) {
		for strings.HasPrefix(line, hostsWas) {
			line = line[len(hostsWas):]
		}
		text := strings.TrimRight(line, "\n")
		// Match the whole line, because other programs may use hostsMark, too.
		addr, marked := strings.CutSuffix(text, end)
		isOwn := marked && isAddr(addr)
		if isOwn || strings.HasSuffix(text, hostsAdded) {
			continue
		}
		entry, _, _ := strings.Cut(line, "#")
		for i, f := range strings.Fields(entry) {
			if i > 0 && f == hostname && len(addrs) > 0 {
				b.WriteString(hostsWas)
				break
			}
		}
		b.WriteString(line)
	}
	return b.String()
}

// hostLines converts arguments in the form of `docker run --add-host` to hosts file lines: NAME:IP or NAME=IP,
// with optional brackets around an IPv6 address.
func hostLines(typed []string) (lines []string, err error) {
	for _, s := range typed {
		i := strings.IndexAny(s, ":=")
		if i < 0 {
			return nil, badHost(s)
		}
		name, ip := strings.TrimSpace(s[:i]), strings.Trim(strings.TrimSpace(s[i+1:]), "[]")
		addr, err := netip.ParseAddr(ip)
		if _, bad := dns.ValidDomain(name); bad != nil || err != nil || addr.Zone() != "" {
			return nil, badHost(s)
		}
		lines = append(lines, fmt.Sprintf("%v\t%s", addr, name))
	}
	return lines, nil
}

func badHost(s string) error {
	return api.BadRequest("for example db:10.32.3.7", "invalid hosts entry %q: expected NAME:IP", s)
}
