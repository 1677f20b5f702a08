package debianlab

import (
	"context"
	_ "embed"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"

	"golang.org/x/sys/unix"

	"weft/internal/netlab"
)

//go:embed init.sh
var initScript string

// confined runs a command without this machine's environment, and without the capabilities that no namespace limits.
var confined = []string{
	"setpriv", "--bounding-set=-sys_time,-sys_module,-sys_rawio,-sys_boot,-sys_pacct,-syslog,-wake_alarm," +
		"-mac_admin,-mac_override,-audit_control,-audit_read",
	"env", "--ignore-environment", "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin",
}

// container runs a host in namespaces. Each boot gets new ones, so that no interface, route or rule survives.
type container struct {
	*Host
	boots  int
	pid    int    // of systemd, as this machine sees it
	cgroup string // the root of its cgroup namespace
}

func (c *container) port() string { return fmt.Sprintf("host%d.%d", c.n, c.boots) }

func (c *container) start(console io.Writer) (*netlab.Cmd, error) {
	gateway := c.lan.Gateway
	// The kernel deletes the previous boot's namespace in the background, and until then its interface answers.
	_, _, _ = gateway.Run("ip", "link", "delete", c.port())
	c.boots++

	mount, err := cgroupMount()
	if err != nil {
		return nil, err
	}
	c.cgroup = filepath.Join(mount, c.lan.lab.Cgroup(), c.port())
	if err := os.MkdirAll(c.cgroup, 0o755); err != nil {
		return nil, err
	}

	args := slices.Concat([]string{"-ec", initScript, "init", c.root, c.dir}, confined,
		[]string{"container=lxc", "/lib/systemd/systemd"})
	cmd := gateway.Command(context.Background(), "sh", args...)
	cmd.Stdout, cmd.Stderr = console, console
	cmd.SysProcAttr.Cloneflags = unix.CLONE_NEWNS | unix.CLONE_NEWNET | unix.CLONE_NEWUTS | unix.CLONE_NEWIPC |
		unix.CLONE_NEWPID | unix.CLONE_NEWCGROUP
	release, err := intoCgroup(cmd, c.cgroup)
	if err != nil {
		return nil, err
	}
	defer release()
	if err := cmd.Start(); err != nil {
		return nil, err
	}

	c.pid = cmd.Process.Pid
	_, _, err = gateway.Run("ip", "link", "add", c.port(), "up", "master", "lan", "type", "veth",
		"peer", "name", "eth0", "address", macOf(c.n), "netns", strconv.Itoa(c.pid))
	if err != nil {
		return nil, errors.Join(err, cmd.Process.Kill(), cmd.Wait())
	}
	return cmd, nil
}

func (c *container) command(ctx context.Context, args []string) (*netlab.Cmd, func(), error) {
	select {
	case <-c.off: // another process may have its ID by now
		return nil, nil, errors.New("the host is off")
	default:
	}

	enter := []string{"--target", strconv.Itoa(c.pid), "--mount", "--net", "--uts", "--ipc", "--pid", "--cgroup"}
	session := []string{"HOME=/root", "LANG=C.UTF-8", "env", "--chdir=/root"}
	cmd := c.lan.Gateway.Command(ctx, "nsenter", slices.Concat(enter, confined, session, args)...)
	// systemd creates init.scope, so no command can start while the root is still this machine's.
	release, err := intoCgroup(cmd, filepath.Join(c.cgroup, "init.scope"))
	return cmd, release, err
}

// intoCgroup makes a command start in a cgroup. Call release once it has started.
func intoCgroup(cmd *netlab.Cmd, dir string) (release func(), err error) {
	f, err := os.Open(dir)
	if err != nil {
		return nil, err
	}
	cmd.SysProcAttr.UseCgroupFD, cmd.SysProcAttr.CgroupFD = true, int(f.Fd())
	return func() { f.Close() }, nil
}

// cgroupMount returns where this machine has mounted cgroup v2.
func cgroupMount() (string, error) {
	for _, dir := range []string{"/sys/fs/cgroup", "/sys/fs/cgroup/unified"} {
		var fs unix.Statfs_t
		if unix.Statfs(dir, &fs) == nil && fs.Type == unix.CGROUP2_SUPER_MAGIC {
			return dir, nil
		}
	}
	return "", errors.New("cgroup v2 is not mounted")
}
