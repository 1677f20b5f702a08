package main

import (
	"cmp"
	"context"
	"crypto/rand"
	"net/http"
	"slices"
	"strings"
	"sync"

	"weft/api"
	"weft/cmd/weft/internal/settings"
	"weft/internal/event"
	"weft/internal/hint"
)

// The router's process changes its own settings, so that weft set works alike under every supervisor. POST /settings
// validates the change and ends the running router as a signal would, with the tunnels up. serveAcrossRestarts then
// runs a router with the new settings, which are saved once it is ready. If it fails, a router with the old settings
// follows. The API socket closes in between, so the caller polls GET /settings for the outcome.

// settingsReport is the response to GET /settings.
type settingsReport struct {
	Settings  []settings.Setting `json:"settings"`
	Inherited settings.Values    `json:"inherited"` // the values that replace the defaults on this host
	StateDir  string             `json:"stateDir"`
	Change    changeStatus       `json:"change,omitzero"` // the last one that needed a restart
}

func (r settingsReport) appliedValues() settings.Values {
	v := settings.Values{}
	for _, s := range r.Settings {
		v[s.Name] = s
	}
	return v
}

// changeStatus is the progress of a restart with new settings.
type changeStatus struct {
	ID      string   `json:"id"`
	Pending bool     `json:"pending"`
	Error   string   `json:"error,omitempty"` // why the old settings are applied again
	Hints   []string `json:"hints,omitempty"`
}

// changeResult is the response to POST /settings.
type changeResult struct {
	Changed  bool               `json:"changed"`
	Settings []settings.Setting `json:"settings"`          // those that the request names, after the change
	Restart  string             `json:"restart,omitempty"` // the ID of the changeStatus to wait for
	Warnings []string           `json:"warnings,omitempty"`
}

// settingsTrial is a change of settings whose router has not yet proved that it starts.
type settingsTrial struct {
	config    settings.Config
	newTunnel bool // the datapath changes between kernel and userspace, so the device must be recreated
	save      func() error
}

// errReconfiguring is the answer to a request that the next router must handle.
var errReconfiguring = &api.Error{
	Msg:        "the router is restarting with new settings",
	HintText:   "try again in a moment",
	HTTPStatus: http.StatusServiceUnavailable,
	Code:       api.CodeRestarting,
}

// isRestarting reports whether a router has refused a request because it is restarting.
func isRestarting(err error) bool { return api.CodeOf(err) == api.CodeRestarting }

// reconfigurer holds the settings of the routers that this process runs, one after the other.
type reconfigurer struct {
	server *server

	mu           sync.Mutex      // guards the fields below
	config       settings.Config // the applied configuration or, during a trial, the one to return to
	trial        *settingsTrial
	lastChange   changeStatus
	stopRequests int // stop and reset requests in progress, which no restart may undo
}

// routerRun is one router of the process.
type routerRun struct {
	daemon
	launched    <-chan struct{} // closed when its start has succeeded
	exiting     <-chan struct{} // closed when it is told to exit
	requestExit func()
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// apiRoutes returns the API of one router: its own routes, and those of the settings.
func (r *reconfigurer) apiRoutes(run routerRun) []api.Route {
	routes := run.Routes()
	// A stop or reset must not overlap a restart, which would bring the router back.
	for i, route := range routes {
		if route.Path == "/stop" || route.Path == "/reset" {
			routes[i].Handle = r.excludeRestart(run, route.Handle)
		}
	}

	get := api.Route{
		Method: "GET",
		Path:   "/settings",
		Handle: func(context.Context, *api.Request) (any, error) {
			return r.reportSettings(run), nil
		},
	}
	post := api.Route{
		Method: "POST",
		Path:   "/settings",
		Handle: api.WithBody(func(_ context.Context, change settings.Change) (changeResult, error) {
			return r.requestChange(run, change)
		}),
	}

	// A change waits until the start has succeeded, which is later than readiness, because it would otherwise abort the
	// launch or trial that is still under way.
	return slices.Concat(whenReady(append(routes, get), run.Ready()), whenReady([]api.Route{post}, run.launched))
}

// excludeRestart wraps the handler of a stop or reset, so that it never runs together with a restart for new settings.
// While it runs, requestChange refuses changes. If the restart has begun first, the caller is told to retry.
func (r *reconfigurer) excludeRestart(run routerRun, handle api.Handler) api.Handler {
	return func(ctx context.Context, req *api.Request) (any, error) {
		// If a trial is pending and this router is exiting, another router follows, which must get the request.
		r.mu.Lock()
		restarting := r.trial != nil && isClosed(run.exiting)
		r.stopRequests++
		r.mu.Unlock()

		defer func() {
			r.mu.Lock()
			defer r.mu.Unlock()
			r.stopRequests--
		}()

		if restarting {
			return nil, errReconfiguring
		}
		return handle(ctx, req)
	}
}

// givenSettingsLocked returns the settings of the applied configuration, and a log level that the API has changed
// since.
func (r *reconfigurer) givenSettingsLocked() settings.Values {
	given := r.config.Settings.Over(nil)
	if level := r.server.logLevel.Level(); level != r.config.LogLevel && r.trial == nil {
		given["log-level"] = settings.Setting{
			Name:   "log-level",
			Value:  strings.ToLower(level.String()),
			Source: settings.SourceAPI,
		}
	}
	return given
}

func (r *reconfigurer) reportSettings(run routerRun) settingsReport {
	inherited := settings.Inherited(run.Inherited())

	r.mu.Lock()
	defer r.mu.Unlock()
	return settingsReport{
		Settings:  r.givenSettingsLocked().Over(inherited).List(settings.Names()),
		Inherited: inherited,
		StateDir:  r.config.Options.StateDir,
		Change:    r.lastChange,
	}
}

// requestChange serves `weft set`. It validates the change, and saves and applies it at once if that needs no restart.
// Otherwise it begins a trial: this router exits, and serveAcrossRestarts starts the next one with the new settings,
// which are saved only if it starts.
func (r *reconfigurer) requestChange(run routerRun, change settings.Change) (changeResult, error) {
	// Ask the running router for the values that it takes from its mesh and state, and for its kind of WireGuard.
	inherited := run.Inherited()
	runningDatapath := run.Measured().Router.Datapath

	r.mu.Lock()
	defer r.mu.Unlock()

	switch {
	case r.trial != nil:
		return changeResult{}, errReconfiguring
	case r.stopRequests > 0 || isClosed(run.Done()) || isClosed(run.exiting):
		return changeResult{}, &api.Error{
			Msg:        "the router is stopping",
			HintText:   errReconfiguring.HintText,
			HTTPStatus: http.StatusServiceUnavailable,
			Code:       api.CodeStopping,
		}
	}

	// Compute the settings after the change. given has those that the user has set so far, and nextSettings the same
	// with the change applied. nextConfig is what a router would be started with under nextSettings.
	opts, given := r.config.Options, r.givenSettingsLocked()
	file, err := settings.ReadFile() // it may have been edited since the launch
	if err != nil {
		return changeResult{}, err
	}
	change = change.WithAlias(given)
	nextSettings, err := change.Apply(given, file, inherited)
	if err != nil {
		return changeResult{}, badChange(err)
	}
	nextConfig, err := nextSettings.ResumeConfig(opts.StateDir, opts.RunDir)
	// Besides an invalid value, refuse a setting that the router's command line or environment fixes. A supervisor such
	// as systemd repeats that command, so its next restart would undo the change.
	if err = cmp.Or(err, r.server.startedBy.checkChange(change)); err != nil {
		return changeResult{}, badChange(err)
	}
	if err := run.CheckChange(nextConfig.Options, change.SameLAN); err != nil {
		return changeResult{}, err
	}
	// Saving rewrites the saved flags. If they are unreadable, it would fail, and must not cause a restart first.
	if _, err := settings.ReadSaved(opts.StateDir); err != nil {
		return changeResult{}, err
	}

	// The change is valid. It is saved below if it needs no restart, and otherwise once the trial has succeeded.
	save := func() error {
		if err := change.Save(nextSettings, file, opts.StateDir); err != nil {
			return err
		}
		return nextSettings.SaveAsLastGood(opts.StateDir)
	}

	// given and nextSettings hold only what a user has set. Compare the effective settings instead, which include the
	// values that the router inherits from its mesh and state.
	before, after := given.Over(settings.Inherited(inherited)), nextSettings.Over(settings.Inherited(inherited))
	result := changeResult{Settings: after.List(change.Names())}
	result.Changed = !slices.Equal(result.Settings, before.List(change.Names()))

	// The log level is the only setting that changes without a restart.
	differing := slices.DeleteFunc(before.Differences(after), func(name string) bool { return name == "log-level" })
	if len(differing) == 0 {
		if err := save(); err != nil {
			return changeResult{}, err
		}
		logChangedSettings(run, before, after)
		r.config.Settings, r.config.LogLevel = nextSettings, nextConfig.LogLevel
		r.server.logLevel.Set(nextConfig.LogLevel)
		return result, nil
	}

	// The WireGuard device survives a restart, unless it must switch between kernel and userspace. auto accepts either.
	wantedDatapath := nextConfig.Options.Datapath
	needsNewDevice := wantedDatapath != "auto" && (wantedDatapath == "kernel") != (runningDatapath == "kernel")
	if err := r.beginTrialLocked(&settingsTrial{nextConfig, needsNewDevice, save}, given, before, after); err != nil {
		return changeResult{}, err
	}

	// The caller polls GET /settings for the outcome under the ID that beginTrialLocked has assigned.
	result.Restart = r.lastChange.ID
	result.Warnings = append(settings.ReplacedLists(before, after),
		settings.Interruptions(before, after, needsNewDevice)...)
	run.requestExit()
	return result, nil
}

// beginTrialLocked records the trial for the next router, and a fallback for the one that follows if it fails. The
// fallback has the settings that were given so far. before and after are the effective settings around the change.
func (r *reconfigurer) beginTrialLocked(trial *settingsTrial, given, before, after settings.Values) error {
	// The fallback resumes too, and must undo an IPAM mode that the trial has stored.
	fallback, err := given.ResumeConfig(r.config.Options.StateDir, r.config.Options.RunDir)
	if err != nil {
		return err
	}
	fallback.Options.Init = before.Get("ipalloc-init").Effect()

	// The new datapath is checked before the working device is removed.
	if trial.newTunnel {
		if err := r.server.checkDatapath(trial.config.Options); err != nil {
			return badChange(err)
		}
	}

	// Only the changed settings must work for the trial to pass. The fallback starts even if a listener is unavailable.
	fallback.Options.Tolerate = settings.Names()
	trial.config.Options.Tolerate = settings.Unchanged(before, after)

	// These two settings remove the fast path, and by default no router attaches it where that would cost running
	// containers a few packets. Here that is acceptable, because both changes warn that they interrupt traffic.
	differing := before.Differences(after)
	startFastPath := slices.Contains(differing, "fast-path") || slices.Contains(differing, "node")
	fallback.Options.StartFastPath, trial.config.Options.StartFastPath = startFastPath, startFastPath

	r.config, r.trial = fallback, trial
	r.lastChange = changeStatus{ID: rand.Text(), Pending: true}
	return nil
}

// logChangedSettings logs which settings differ, unless before is nil. Other hosts can read the event, so it has no
// values.
func logChangedSettings(d daemon, before, after settings.Values) {
	inherited := settings.Inherited(d.Inherited())
	names := strings.Join(before.Over(inherited).Differences(after.Over(inherited)), ", ")
	if before != nil && names != "" {
		event.Of(event.SettingsChange, "", names).Info(d.Log(), "settings changed", "names", names)
	}
}

// badChange reports err, with its hints, as an invalid request.
func badChange(err error) error {
	return api.BadRequest(strings.Join(hint.All(err), "\n"), "%v", err)
}

// nextConfig returns the configuration of the next router, and the trial that it belongs to, if any.
func (r *reconfigurer) nextConfig() (settings.Config, *settingsTrial) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.trial != nil {
		return r.trial.config, r.trial
	}
	return r.config, nil
}

// pendingTrial returns the trial that has been neither confirmed nor reverted, if there is one.
func (r *reconfigurer) pendingTrial() *settingsTrial {
	_, trial := r.nextConfig()
	return trial
}

// confirmStart records that a router has started. If it is that of a trial, the new settings are saved and stay
// applied.
func (r *reconfigurer) confirmStart() error {
	r.mu.Lock()
	defer r.mu.Unlock()

	if t := r.trial; t != nil {
		if err := t.save(); err != nil {
			return err
		}
		r.config, r.trial = t.config, nil
	}
	r.lastChange.Pending = false
	return nil
}

// revertTrial abandons a trial whose router has failed. The change stays pending until the next router has started.
func (r *reconfigurer) revertTrial(cause error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.trial, r.lastChange.Error, r.lastChange.Hints = nil, cause.Error(), hint.All(cause)
}

// resumeFromState makes the next router take its targets from the state, where `weft connect` may have changed them.
func (r *reconfigurer) resumeFromState() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.config.Options.Resume, r.config.Options.Targets, r.config.Options.Named = true, nil, nil
	r.config.Options.Tolerate = settings.Names()
}
