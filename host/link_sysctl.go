package host

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strings"

	"weft/internal/hint"
)

// sysctls caches open directories under /proc/sys/net of one network namespace, by path. Opening one is slow when
// there are many namespaces, because the kernel scans all of them.
type sysctls map[string]*os.Root

// dir opens /proc/sys/net/PATH. The kernel takes it from the network namespace of the thread that
// opens it.
func (s sysctls) dir(path string) (*os.Root, error) {
	if s[path] == nil {
		d, err := os.OpenRoot("/proc/sys/net/" + path)
		if err != nil {
			return nil, err
		}
		s[path] = d
	}
	return s[path], nil
}

func (s sysctls) close() {
	for _, d := range s {
		d.Close()
	}
}

// set applies settings such as "ipv4/conf/LINK/forwarding 1", in which LINK stands for the interface's name. It writes
// only the values that differ, and skips IPv6 settings that the kernel does not have.
func (s sysctls) set(link string, settings ...string) error {
	var errs []error
	for _, setting := range settings {
		path, value, _ := strings.Cut(setting, " ")
		family, name, _ := strings.Cut(strings.Replace(path, "LINK", link, 1), "/conf/")

		dir, err := s.dir(family + "/conf")
		if err == nil {
			err = setSysctl(dir, name, value)
		}
		if family == "ipv6" && errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err != nil {
			errs = append(errs, fmt.Errorf("set sysctl %s: %w", setting, err))
		}
	}
	return errors.Join(errs...)
}

func setSysctl(dir *os.Root, name, value string) error {
	have, err := dir.ReadFile(name)
	if err != nil || strings.TrimSpace(string(have)) == value {
		return err
	}
	return dir.WriteFile(name, []byte(value), 0o644)
}

// errNoIPv6 means that the kernel lacks IPv6, which control addresses require.
var errNoIPv6 = hint.Wrap(errors.New("enable IPv6 on "+Tunnel+": the kernel was booted without IPv6"),
	"remove ipv6.disable=1 from the kernel's command line and restart the machine")
