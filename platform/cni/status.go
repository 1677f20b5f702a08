package cni

import (
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/containernetworking/cni/pkg/skel"
	"github.com/containernetworking/cni/pkg/types"
	"golang.org/x/sys/unix"

	"weft/api"
	"weft/host"
	"weft/internal/hint"
)

// The error codes of STATUS.
const (
	errNotAvailable        = 50 // ADD would fail
	errLimitedConnectivity = 51 // running containers are affected too
)

// statusGrace is how long STATUS tolerates an outage. An error makes a Kubernetes node NotReady within seconds, which
// a restart of the router must not do.
const statusGrace = time.Minute

// outageFile is created in the run directory by the first STATUS call of an outage. It holds that time in seconds
// since boot, which a step of the wall clock does not change.
const outageFile = "cni-outage"

// cmdStatus implements STATUS, which reports whether ADD can succeed. It hides an outage of the router for statusGrace,
// because an error makes a Kubernetes node NotReady.
func cmdStatus(ctx context.Context, args *skel.CmdArgs) error {
	conf, err := parseConfig(args.StdinData)
	if err != nil {
		return err
	}

	marker := filepath.Join(conf.runDir(), outageFile)
	list, err := conf.routerClient().List(ctx)
	if err == nil && list.Waiting == "" {
		// The outage, if any, is over. If the marker cannot be removed, the next outage is reported without delay.
		_ = os.Remove(marker)
		return nil
	}
	if err == nil {
		err = &api.Error{Msg: list.Waiting, HintText: "weft doctor"}
	}

	code := uint(errNotAvailable)
	// Without the bridge, no router has run since boot, so this is no restart and gets no grace period.
	if hasInterface(host.Bridge) {
		if outageAge(marker) < statusGrace {
			return nil
		}
		if !hasInterface(host.Tunnel) {
			// Without the tunnel device, running containers cannot reach other hosts either.
			code = errLimitedConnectivity
		}
	}
	return types.NewError(code, err.Error(), strings.Join(hint.All(err), "; "))
}

// outageAge returns the age of the marker, which it creates if necessary. If that fails, there is no grace period.
func outageAge(marker string) time.Duration {
	var now unix.Timespec
	if unix.ClockGettime(unix.CLOCK_MONOTONIC, &now) != nil {
		return statusGrace
	}
	seconds, _ := now.Unix()

	// An unreadable marker is replaced.
	text, _ := os.ReadFile(marker)
	if startedAt, err := strconv.ParseInt(string(text), 10, 32); err == nil && startedAt <= seconds {
		return time.Duration(seconds-startedAt) * time.Second
	}

	if os.WriteFile(marker, fmt.Append(nil, seconds), 0o600) != nil {
		return statusGrace
	}
	return 0
}

func hasInterface(name string) bool {
	_, err := net.InterfaceByName(name)
	return err == nil
}
