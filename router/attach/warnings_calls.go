package attach

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"sync"
	"time"

	"weft/api/report"
	"weft/ipam"
)

// runtimeCall is a kind of request from a container runtime.
type runtimeCall struct {
	runtime Runtime
	action  string // completes "failed to"
}

var runtimeNames = map[Runtime]string{RuntimeDocker: "Docker", RuntimeCNI: "CNI", RuntimePodman: "Podman"}

// failedCalls remembers the requests of runtimes that failed through a fault of this host, such as a blocked system
// call or a full disk, until one of the same kind succeeds. Otherwise only the user who made the request would learn
// of it.
type failedCalls struct {
	mu          sync.Mutex // guards lastFailure
	lastFailure map[runtimeCall]report.Notice
}

var errPanicked = errors.New("internal error")

// track runs a request and records its outcome.
func (f *failedCalls) track(call runtimeCall, request func() error) (err error) {
	// If request panics, err keeps this value.
	err = errPanicked
	defer func() { f.record(call, err) }()
	return request()
}

// record stores a notice if a request has failed through a fault of this host, and removes it after a success.
func (f *failedCalls) record(call runtimeCall, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()

	// An error that is the caller's fault neither adds a notice nor clears one.
	switch {
	case err == nil:
		delete(f.lastFailure, call)
	case isHostFault(err):
		prefix := fmt.Sprintf("failed to %s for %s at %s, and no such request has succeeded since: ",
			call.action, runtimeNames[call.runtime], time.Now().Format("2006-01-02 15:04:05 MST"))
		notice := report.ErrorNotice(report.NoticeRuntimeCallFailed, prefix, err)
		if notice.Hint == "" {
			notice.Hint = "fix the cause and repeat the request; `weft logs` has the details"
		}

		if f.lastFailure == nil {
			f.lastFailure = map[runtimeCall]report.Notice{}
		}
		f.lastFailure[call] = notice
	}
}

func (f *failedCalls) notices() []report.Notice {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.Collect(maps.Values(f.lastFailure))
}

// hostFault marks an error as this host's fault, although its HTTP status is one of the caller's.
type hostFault struct{ error }

// isHostFault reports whether a request failed because of this host. That is not so for invalid requests and
// conflicts, which have a 4xx status, nor for a wait for other hosts or for a free address, whose cause status reports
// for as long as it lasts.
func isHostFault(err error) bool {
	if _, marked := errors.AsType[hostFault](err); marked {
		return true
	}
	if s, ok := errors.AsType[interface {
		error
		Status() int
	}](err); ok {
		return s.Status() >= http.StatusInternalServerError && s.Status() != http.StatusServiceUnavailable
	}
	return !errors.Is(err, context.Canceled) && !ipam.IsRetryable(err)
}

// The actions that all runtimes request.
const (
	actionConnect    = "connect a container"
	actionDisconnect = "disconnect a container"
)
