package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"

	"weft/api"
	"weft/api/report"
	"weft/cmd/weft/internal/settings"
	"weft/internal/hint"
	"weft/internal/shell"
	"weft/mesh/secret"
	"weft/router"
)

// alreadyRunningError returns the error for a second launch if a router is running, and nil if there is none. err
// reports that it could not find out.
func (a *app) alreadyRunningError(ctx context.Context) (running, err error) {
	process, err := a.client().Process(ctx)
	if err == nil {
		// A router that was just signaled gets a second to exit, as in `kill PID; weft launch`.
		waitCtx, cancel := context.WithTimeout(ctx, time.Second)
		// The next connection decides whether the router has exited.
		_ = process.Wait(waitCtx)
		cancel()
		process.Close()
		process, err = a.client().Process(ctx)
	}

	// A router without a socket may still be draining its ports, but the next router waits for that.
	if errors.Is(err, api.ErrNotRunning) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	defer process.Close()

	return hint.Wrap(fmt.Errorf("a router is already running here (pid %d)", process.PID), "`weft stop` stops it"), nil
}

// repeatLaunch handles a launch that finds a router running. It changes nothing, and succeeds only if that router is
// what the launch asks for. running is the error from alreadyRunningError. Errors with advice of their own quote it
// without wrapping it, in order to drop its hint.
func (a *app) repeatLaunch(ctx context.Context, config settings.Config, running error) error {
	if a.routerHangs(ctx) {
		return fail("`weft doctor` shows what to do", "%v, but it is not responding", running)
	}

	var status report.Report
	current, err := a.runningSettings(ctx)
	if err == nil {
		status, err = a.client().Report(ctx)
	}
	if err != nil {
		return errors.Join(running, err)
	}

	// Collect all differences, so that one error lists them with the commands that resolve them.
	var problems, hints []string
	addConflict := func(problem, hint string) {
		if !slices.Contains(problems, problem) {
			problems = append(problems, problem)
		}
		if !slices.Contains(hints, hint) {
			hints = append(hints, hint)
		}
	}

	if !sameDir(config.Options.StateDir, current.StateDir) {
		addConflict("its state directory is "+current.StateDir, hint.First(running))
	}
	warn := func(problem, hint string) {
		a.notef("warning: %v, and %s\nweft: hint: %s", running, problem, hint)
	}

	// A router inherits the address range from its mesh, so having one means that it has joined.
	joined := current.Inherited["ipalloc-range"].Value != ""
	compareMembership(config.Options, status.Router, joined, addConflict, warn)
	compareSettings(config.Settings, current, addConflict)
	if len(problems) > 0 {
		return hint.Wrap(fmt.Errorf("%v, and %s", running, strings.Join(problems, "; ")), hints...)
	}

	// The running router may have a flag that was never saved, as after `weft launch --resume FLAG`. A real launch
	// would have saved that flag, but this one does not.
	for _, s := range current.Settings {
		if s.Source == settings.SourceCommandLine && config.Settings[s.Name].Source == settings.SourceSaved {
			a.notef("warning: %s is in force, but not saved", s.Flag())
		}
	}
	return a.printGreeting([]string{"weft is already running with these settings: nothing changed"}, false)
}

// compareMembership reports how the secret and the peers of a launch differ from those of the running router, by
// calling addConflict for each difference. A host that has joined needs no further peers, so for missing ones it calls
// warn instead.
func compareMembership(
	opts router.Options, running report.Router, joined bool, addConflict, warn func(problem, hint string),
) {
	var meshes []string // the meshes that the given secret may be for
	if token, err := secret.ParseToken(strings.TrimSpace(opts.Token)); err == nil {
		meshes = append(meshes, token.Mesh.String())
		if token.Mesh.String() == running.Mesh && token.Number > running.SecretsReplaced {
			addConflict("its secret is older than the token's", "`weft stop`, then repeat this launch")
		}
	}

	// A password determines its mesh's ID. It may be meant in its normalized form, or verbatim.
	for _, password := range []string{opts.Password, opts.LiteralPassword} {
		if password == "" {
			continue
		}
		if s, err := secret.FromPassword(password, true); err == nil {
			meshes = append(meshes, s.MeshID().String())
		}
	}

	if (opts.Token != "" || opts.Password != "") && !slices.Contains(meshes, running.Mesh) {
		addConflict("the given secret is not that of its mesh, "+running.Mesh,
			"to move this host to another mesh: `weft reset`, then repeat this launch")
		return
	}

	peers, reportMissing := opts.Targets, addConflict
	// The addresses in a token vary, and have served their purpose once the host has joined.
	if joined {
		peers, reportMissing = opts.Named, warn
	}

	// The router still dials the targets of removed hosts, although it lists them separately.
	targets := slices.Clone(running.RemovedTargets)
	for _, t := range running.Targets {
		targets = append(targets, t.Address)
	}

	missing := slices.DeleteFunc(slices.Clone(peers), func(peer string) bool {
		return slices.ContainsFunc(targets, func(target string) bool {
			return strings.EqualFold(withPort(target, opts.Port), withPort(peer, opts.Port))
		})
	})
	if len(missing) > 0 {
		reportMissing("its peers do not include "+strings.Join(missing, ", "),
			"to add them: weft connect "+shell.Join(missing))
	}
}

// withPort returns a peer as host:port. A peer without a port has this host's.
func withPort(peer string, port int) string {
	if _, _, err := net.SplitHostPort(peer); err == nil {
		return peer
	}
	return net.JoinHostPort(strings.Trim(peer, "[]"), strconv.Itoa(port))
}

// compareSettings calls addConflict for the settings of a launch that differ from the applied ones, with the `weft set`
// command that would make them agree.
func compareSettings(given settings.Values, current settingsReport, addConflict func(problem, hint string)) {
	applied := current.appliedValues()
	var toSet []settings.Setting
	var names, toReset []string
	for _, name := range given.Over(current.Inherited).Differences(applied) {
		switch setting, isGiven := given[name]; {
		// An empty range only disables allocation. A reset of the setting returns to the mesh's range.
		case name == "ipalloc-range" && applied[name].Value == "":
			toReset = append(toReset, name)
		case isGiven && setting.FixedByMesh():
			err := settings.FixedByMeshError(name)
			value := cmp.Or(applied[name].Value, "a value that this host learns when it joins")
			addConflict(fmt.Sprintf("%v at %s", err, value), hint.All(err)[0])
			continue
		case isGiven && setting.Source != settings.SourceFile:
			toSet = append(toSet, setting)
		default:
			// The launch omits the setting, or takes it from the settings file, which is what --reset returns to.
			toReset = append(toReset, name)
		}
		names = append(names, "--"+name)
	}

	problem := "its settings differ in " + strings.Join(names, ", ")
	if len(toSet) > 0 {
		addConflict(problem, "to change them: weft set "+settings.FlagsOf(toSet))
	}
	// The reset is a separate command, because the user may only mean to add a flag.
	if len(toReset) > 0 {
		values := settings.FlagsOf(applied.List(toReset))
		addConflict(problem, "only to discard "+values+": weft set --reset "+strings.Join(toReset, ","))
	}
}
