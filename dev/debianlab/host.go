package debianlab

import (
	"bytes"
	"context"
	_ "embed"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"time"

	"weft/internal/netlab"
)

// These limits only catch hangs: an emulated machine on a busy computer takes minutes to boot.
const (
	bootLimit    = 20 * time.Minute
	commandLimit = 10 * time.Minute
)

//go:embed install.sh
var installScript string

// Options configures a Host.
type Options struct {
	Root string // one of this package's roots
	VM   bool   // boot in QEMU, which needs Debian13Full, qemu-system-x86_64, mke2fs and ssh; false: in namespaces
}

// Host is a whole Debian host. Its interface is eth0.
type Host struct {
	lan     *LAN
	name    string
	n       byte // 1, 2, …
	root    string
	dir     string // its disk and console
	machine machine
	off     chan struct{} // closed when the current boot has ended
}

// machine is what a host runs on.
type machine interface {
	// start powers the host on, and returns the process that exits when the host is off.
	start(console io.Writer) (*netlab.Cmd, error)
	// command prepares a command for root on the host.
	command(ctx context.Context, args []string) (*netlab.Cmd, func(), error)
}

// Boot installs a host and waits until its services have started.
func (l *LAN) Boot(name string, opts Options) (*Host, error) {
	n := l.hosts.Add(1)
	if n > maxHosts {
		return nil, fmt.Errorf("boot %s: the LAN already has %d hosts", name, maxHosts)
	}

	h := &Host{lan: l, name: name, n: byte(n), root: opts.Root, dir: filepath.Join(l.dir, name)}
	h.machine = &container{Host: h}
	disk := ""
	if opts.VM {
		h.machine, disk = vm{h}, h.disk()
	}

	ctx, cancel := context.WithTimeout(context.Background(), bootLimit)
	defer cancel()
	install := l.Gateway.Command(ctx, "unshare", "--mount", "sh", "-ec", installScript,
		"install", opts.Root, h.dir, disk)
	if out, err := install.CombinedOutput(); err != nil {
		return nil, fmt.Errorf("install %s: %w\n%s", name, err, out)
	}

	return h, h.boot()
}

func (h *Host) boot() error {
	console, err := os.Create(filepath.Join(h.dir, "console"))
	if err != nil {
		return err
	}
	defer console.Close()
	process, err := h.machine.start(console)
	if err != nil {
		return fmt.Errorf("boot %s: %w", h.name, err)
	}

	off := make(chan struct{})
	h.off = off
	go func() {
		defer close(off)
		// The error is ignored, because the console has the reason.
		_ = process.Wait()
	}()

	limit := time.After(bootLimit)
	tick := time.NewTicker(250 * time.Millisecond)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
		case <-off:
			out, _ := os.ReadFile(console.Name())
			return fmt.Errorf("boot %s: it has powered off:\n%s", h.name, out)
		case <-limit:
			return fmt.Errorf("boot %s: not running after %v: %w", h.name, bootLimit, err)
		}

		var state string
		state, _, err = h.Run("systemctl", "is-system-running", "--wait")
		if state == "running\n" || state == "degraded\n" {
			return nil
		}
	}
}

// Reboot shuts the host down in order, boots it again and waits until its services have started. Only the disk remains.
func (h *Host) Reboot() error {
	// In namespaces, a reboot ends PID 1 just as a power-off does.
	verb := "reboot"
	if _, isVM := h.machine.(vm); isVM {
		verb = "poweroff" // QEMU has to exit
	}
	if err := h.shutDown(verb); err != nil {
		return err
	}
	return h.boot()
}

// PowerOff shuts the host down in order.
func (h *Host) PowerOff() error { return h.shutDown("poweroff") }

// PowerOn boots the host after PowerOff, and waits until its services have started.
func (h *Host) PowerOn() error { return h.boot() }

func (h *Host) shutDown(verb string) error {
	// The shutdown may kill this command, so its error counts only if the host keeps running.
	_, _, err := h.Run("systemctl", verb)
	select {
	case <-h.off:
		return nil
	case <-time.After(commandLimit):
		return errors.Join(fmt.Errorf("%s %s: still running after %v", verb, h.name, commandLimit), err)
	}
}

// Name is the host's name, which the other hosts resolve.
func (h *Host) Name() string { return h.name }

// Addr is the host's IPv4 address on the LAN.
func (h *Host) Addr() netip.Addr { return addrOf(h.n) }

// Run runs a command as root in /root, and returns its output. The error includes the command and its stderr.
func (h *Host) Run(args ...string) (stdout, stderr string, err error) { return h.run(nil, args) }

// ReadFile reads a file on the host.
func (h *Host) ReadFile(path string) ([]byte, error) {
	out, _, err := h.Run("cat", path)
	return []byte(out), err
}

// WriteFile writes a file on the host, and creates its directory if necessary.
func (h *Host) WriteFile(path string, data []byte, mode os.FileMode) error {
	install := []string{"install", "-D", fmt.Sprintf("--mode=%o", mode), "/dev/stdin", path}
	_, _, err := h.run(bytes.NewReader(data), install)
	return err
}

func (h *Host) run(stdin io.Reader, args []string) (stdout, stderr string, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), commandLimit)
	defer cancel()

	var out, errOut strings.Builder
	cmd, release, err := h.machine.command(ctx, args)
	if err == nil {
		defer release()
		cmd.Stdin, cmd.Stdout, cmd.Stderr = stdin, &out, &errOut
		err = cmd.Run()
	}
	if err != nil {
		err = fmt.Errorf("run %q on %s: %w\n%s", strings.Join(args, " "), h.name, errors.Join(err, ctx.Err()), &errOut)
	}
	return out.String(), errOut.String(), err
}
