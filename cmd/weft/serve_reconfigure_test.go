package main

import (
	"testing"

	"weft/api"
	"weft/api/report"
	"weft/cmd/weft/internal/settings"
	"weft/router"
)

// idleDaemon is a router that runs, and does nothing.
type idleDaemon struct{ daemon }

func (idleDaemon) Inherited() router.Inherited { return router.Inherited{} }
func (idleDaemon) Measured() report.Report     { return report.Report{} }
func (idleDaemon) Done() <-chan struct{}       { return nil }

// A router that is on its way out cannot apply a change, so `weft set` must not report success.
func TestChangeIsRefusedDuringRestartOrStop(t *testing.T) {
	closed := make(chan struct{})
	close(closed)
	change := settings.Change{Set: map[string]string{"nickname": "other"}}

	restarting := &reconfigurer{trial: &settingsTrial{}}
	if _, err := restarting.requestChange(routerRun{daemon: idleDaemon{}}, change); !isRestarting(err) {
		t.Errorf("during another change's restart: %v, want to be told to retry", err)
	}

	stopping := &reconfigurer{stopRequests: 1}
	if _, err := stopping.requestChange(routerRun{daemon: idleDaemon{}}, change); api.CodeOf(err) != api.CodeStopping {
		t.Errorf("during a stop: %v, want a refusal", err)
	}

	exiting := routerRun{daemon: idleDaemon{}, exiting: closed}
	if _, err := new(reconfigurer).requestChange(exiting, change); api.CodeOf(err) != api.CodeStopping {
		t.Errorf("while the router exits: %v, want a refusal", err)
	}
}
