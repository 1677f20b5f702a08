// Package etchosts edits a container's /etc/hosts in place. The container controls that file, so it is not trusted.
package etchosts

import (
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os"
	"strings"

	"golang.org/x/sys/unix"

	"weft/api"
	"weft/dns"
)

const (
	ownMark = "# weft"
	// addHostMark marks the lines that --add-host requested.
	addHostMark = "# weft, by --add-host"
	// disabledPrefix comments out another program's line, such as Docker's, that maps the container's name to a
	// different address.
	disabledPrefix = "# weft, while attached: "
	// MaxSize is the largest hosts file that is rewritten, in bytes. The container's root user controls its size.
	MaxSize = 1 << 20
)

// Rewrite maps hostname to addrs in a hosts file, and adds more lines. Without addresses it restores the original.
func Rewrite(path, hostname, domain string, addrs []netip.Addr, more ...string) error {
	old, err := Read(path)
	if err != nil {
		return fmt.Errorf("read hosts file: %w", err)
	}

	text := withMeshEntries(old, hostname, domain, addrs, more...)
	if text == old {
		return nil
	}
	if err := writeHosts(path, old, text); err != nil {
		return fmt.Errorf("write hosts file: %w", err)
	}
	return nil
}

// Read reads a hosts file, or another small file that a container controls.
func Read(path string) (string, error) {
	f, err := openHosts(path, os.O_RDONLY)
	if err != nil {
		return "", err
	}
	defer f.Close()
	return readLimited(f)
}

// readLimited reads a hosts file, and refuses one that is larger than MaxSize.
func readLimited(f *os.File) (string, error) {
	b, err := io.ReadAll(io.LimitReader(f, MaxSize+1))
	if err == nil && len(b) > MaxSize {
		err = fmt.Errorf("%s is larger than %d bytes", f.Name(), MaxSize)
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

// inPlaceFile is what overwrite needs of a file.
type inPlaceFile interface {
	WriteAt(b []byte, off int64) (int, error)
	Truncate(size int64) error
}

// overwrite replaces the content of a file without truncating it first, because programs read it concurrently
// and the router may be killed. Shorter content is padded with empty lines, which are truncated last. If the
// disk is full, the old content is written back, which needs no extra space.
func overwrite(f inPlaceFile, old, text string) error {
	writePadded := func(text string, minLen int) (int, error) {
		return f.WriteAt([]byte(text+strings.Repeat("\n", max(0, minLen-len(text)))), 0)
	}
	if n, err := writePadded(text, len(old)); err != nil {
		_, undoErr := writePadded(old, n)
		return errors.Join(err, undoErr, f.Truncate(int64(len(old))))
	}
	return f.Truncate(int64(len(text)))
}

// openHosts opens a regular file and rejects anything else, without blocking on a FIFO. It does not follow
// symbolic links, because a container may be able to write to the directory of its hosts file.
func openHosts(path string, flag int) (*os.File, error) {
	file, err := os.OpenFile(path, flag|unix.O_NONBLOCK|unix.O_NOFOLLOW, 0)
	if errors.Is(err, unix.ELOOP) {
		err = fmt.Errorf("%s is a symbolic link, which is not followed", path)
	}
	if err != nil {
		return nil, err
	}

	info, err := file.Stat()
	if err == nil && !info.Mode().IsRegular() {
		err = fmt.Errorf("%s is not a regular file", path)
	}
	if err != nil {
		file.Close()
		return nil, err
	}
	return file, nil
}

func isAddr(s string) bool {
	_, err := netip.ParseAddr(s)
	return err == nil
}

// withMeshEntries returns the content of a hosts file with the mesh addresses for hostname and the extra lines in
// more. Lines that map hostname to other addresses are commented out. Without addresses it returns the original
// lines.
func withMeshEntries(old, hostname, domain string, addrs []netip.Addr, more ...string) string {
	// The container is listed under its hostname, with the domain, and by its first label.
	short, _, _ := strings.Cut(hostname, ".")
	names := []string{hostname}
	if domain != "" {
		names = append(names, hostname+"."+domain)
	}
	if short != hostname {
		names = append(names, short)
	}
	suffix := "\t" + strings.Join(names, " ") + " " + ownMark

	// The mesh's lines come first, because resolvers prefer the first match.
	var out strings.Builder
	for _, a := range addrs {
		out.WriteString(a.String() + suffix + "\n")
	}
	for _, line := range more {
		if len(addrs) > 0 {
			fmt.Fprintf(&out, "%s %s\n", line, addHostMark)
		}
	}

	for line := range strings.Lines(old) {
		// Undo the previous rewrite: uncomment the lines that it disabled, and skip those that it added.
		for strings.HasPrefix(line, disabledPrefix) {
			line = line[len(disabledPrefix):]
		}

		text := strings.TrimRight(line, "\n")
		// Match the whole line, because other programs may use ownMark, too.
		addr, marked := strings.CutSuffix(text, suffix)
		isOwn := marked && isAddr(addr)
		if isOwn || strings.HasSuffix(text, addHostMark) {
			continue
		}

		// Disable a line that lists the hostname. Its first field is the address.
		entry, _, _ := strings.Cut(line, "#")
		for i, f := range strings.Fields(entry) {
			if i > 0 && f == hostname && len(addrs) > 0 {
				out.WriteString(disabledPrefix)
				break
			}
		}
		out.WriteString(line)
	}
	return out.String()
}

// Lines converts arguments in the form of `docker run --add-host` to hosts file lines: NAME:IP or NAME=IP,
// with optional brackets around an IPv6 address.
func Lines(args []string) (lines []string, err error) {
	for _, s := range args {
		// Split at the first separator, because an IPv6 address contains colons.
		i := strings.IndexAny(s, ":=")
		if i < 0 {
			return nil, badEntryError(s)
		}

		name, ip := strings.TrimSpace(s[:i]), strings.Trim(strings.TrimSpace(s[i+1:]), "[]")
		addr, err := netip.ParseAddr(ip)
		if _, bad := dns.ParseDomain(name); bad != nil || err != nil || addr.Zone() != "" {
			return nil, badEntryError(s)
		}
		lines = append(lines, fmt.Sprintf("%v\t%s", addr, name))
	}
	return lines, nil
}

func badEntryError(s string) error {
	return api.BadRequest("for example db:10.32.3.7", "invalid hosts entry %q: expected NAME:IP", s)
}
