package wireguard

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/signal"
	"testing"

	"go.uber.org/goleak"
	"golang.org/x/sys/unix"
)

// TestMain also implements the programs that the tests start. "device" acts as "weft device", "router" opens a device
// and waits to be killed, and "hang" is a device process that never becomes ready, even after giving up root.
func TestMain(m *testing.M) {
	if len(os.Args) > 1 {
		switch os.Args[1] {
		case "device":
			os.Exit(deviceMain(os.Args[2:]))
		case "router":
			os.Exit(routerMain())
		case "hang":
			if os.Args[2] == "--confine" {
				_ = confine() // the test checks the result
				go dieWith(os.Getppid())
			}
			fmt.Fprintln(os.Stderr, "process", os.Getpid(), "hangs")
			unix.Pause()
		}
	}
	goleak.VerifyTestMain(m)
}

func deviceMain(args []string) int {
	fs := flag.NewFlagSet("device", flag.ContinueOnError)
	leash := fs.Int("leash", 0, "pid of the test")
	opts := ServeOptions{Log: slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelDebug}))}
	fs.StringVar(&opts.Interface, "interface", "", "")
	fs.IntVar(&opts.MTU, "mtu", 0, "")
	fs.StringVar(&opts.RunDir, "run-dir", "", "")
	fs.StringVar((*string)(&opts.Datapath), "datapath", "", "")
	queues := fs.Int("queues", 0, "0 lets the device choose")
	fs.StringVar(&opts.Version, "version", "", "")
	fs.BoolVar(&opts.Confine, "confine", false, "")
	pdeathsig := fs.Bool("pdeathsig", false, "die with the starter's thread, even when stopped")
	if fs.Parse(args) != nil {
		return 2
	}

	if *queues > 0 {
		deviceQueues = *queues
	}
	if *pdeathsig {
		unix.Prctl(unix.PR_SET_PDEATHSIG, uintptr(unix.SIGKILL), 0, 0, 0)
	}
	go dieWith(*leash)

	// The real command ignores SIGHUP too.
	signal.Ignore(unix.SIGHUP)
	ctx, stop := signal.NotifyContext(context.Background(), unix.SIGTERM)
	defer stop()
	if err := Serve(ctx, opts); err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	return 0
}

// dieWith exits this process when the test process is gone, even if that was killed.
func dieWith(pid int) {
	fd, err := unix.PidfdOpen(pid, 0)
	if err == nil {
		for {
			_, err := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, -1)
			if err != unix.EINTR {
				break
			}
		}
	}
	os.Exit(3)
}

// routerOrder is passed on the router's standard input, because a private key must not be on a
// command line, even in tests.
type routerOrder struct {
	Options Options
	Peers   []PeerConfig
}

func routerMain() int {
	var order routerOrder
	b, err := io.ReadAll(os.Stdin)
	if err == nil {
		err = json.Unmarshal(b, &order)
	}
	if err == nil {
		order.Options.Links, order.Options.Log = links{}, slog.New(slog.DiscardHandler)
		var d *Device
		if d, err = Open(context.Background(), order.Options); err == nil {
			err = d.Set(order.Peers)
		}
	}
	if err != nil {
		fmt.Println(err)
		return 1
	}

	fmt.Println("up")
	select {}
}
