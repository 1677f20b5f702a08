package main

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"weft/cmd/weft/internal/settings"
	"weft/docker"
	"weft/router"
)

const unitName = "weft.service"

// systemctl runs systemctl and returns its output.
func systemctl(ctx context.Context, args ...string) (string, error) {
	var stderr bytes.Buffer
	cmd := exec.CommandContext(ctx, "systemctl", append([]string{"--no-ask-password"}, args...)...)
	cmd.Env, cmd.Stderr = childEnviron(os.Environ()), &stderr
	out, err := cmd.Output()
	if err != nil {
		err = fmt.Errorf("systemctl %s: %w: %s", strings.Join(args, " "), err, strings.TrimSpace(stderr.String()))
	}
	return string(out), err
}

// underSystemd reports whether systemd is running and shares this process's network namespace. If it
// does not, its unit is another host's as far as weft is concerned.
func underSystemd() bool {
	return fileExists("/run/systemd/system") && sameFile("/proc/self/ns/net", "/proc/1/ns/net")
}

func sameFile(a, b string) bool {
	x, errA := os.Stat(a)
	y, errB := os.Stat(b)
	return errA == nil && errB == nil && os.SameFile(x, y)
}

// unit is what systemd reports about weft.service.
type unit struct {
	file     string
	notifies bool     // Type=notify
	argv     []string // of ExecStart
	subState string
	disabled bool // it does not start at boot
}

// findUnit returns the unit, if it is installed and not masked.
func findUnit(ctx context.Context) (unit, bool) {
	if !underSystemd() {
		return unit{}, false
	}

	// A failure leaves no output, which means that there is no unit.
	out, _ := systemctl(
		ctx,
		"show",
		"--property=LoadState,FragmentPath,Type,ExecStart,SubState,UnitFileState",
		unitName,
	)
	return parseUnit(out)
}

// parseUnit reads the output of `systemctl show`.
func parseUnit(out string) (unit, bool) {
	props := map[string]string{}
	for line := range strings.Lines(out) {
		name, value, _ := strings.Cut(strings.TrimSpace(line), "=")
		props[name] = value
	}

	// ExecStart looks like "{ path=/usr/bin/weft ; argv[]=/usr/bin/weft launch … ; ignore_errors=no ; … }".
	_, argv, _ := strings.Cut(props["ExecStart"], "argv[]=")
	argv, _, _ = strings.Cut(argv, " ; ")
	u := unit{
		file:     props["FragmentPath"],
		notifies: props["Type"] == "notify",
		argv:     strings.Fields(argv),
		subState: props["SubState"],
		disabled: props["UnitFileState"] == "disabled",
	}
	return u, props["LoadState"] == "loaded" && len(u.argv) > 0
}

// unitUsesDir reports whether the unit's router has dir as its run-dir or state-dir.
func unitUsesDir(file settings.File, flag, dir string) bool {
	want, set := file.Value(flag)
	if !set {
		want = map[string]string{"run-dir": router.DefaultRunDir, "state-dir": router.DefaultStateDir}[flag]
	}
	return filepath.Clean(dir) == want || sameFile(dir, want)
}

// whyCannotSupervise returns why the unit could not run and restart a router with these options, or "".
func (u unit) whyCannotSupervise(program string, opts router.Options, file settings.File) string {
	switch {
	case !sameFile(u.argv[0], program):
		return fmt.Sprintf("%s runs another program, %s", u.file, u.argv[0])
	case !u.notifies || !slices.Contains(u.argv, "--foreground") || !slices.Contains(u.argv, "--resume"):
		return u.file + " is not of Type=notify with weft launch --foreground --resume"
	case !unitUsesDir(file, "run-dir", opts.RunDir):
		return "--run-dir differs from WEFT_RUN_DIR in " + settings.FilePath
	case !unitUsesDir(file, "state-dir", opts.StateDir):
		return "--state-dir differs from WEFT_STATE_DIR in " + settings.FilePath
	}
	return ""
}

// stopUnit stops the unit and clears its failure. Nothing else ends the retries of a failing unit.
func stopUnit(ctx context.Context) error {
	if _, err := systemctl(ctx, "stop", unitName); err != nil {
		return err
	}
	// This fails if systemd has already unloaded the unit.
	_, _ = systemctl(ctx, "reset-failed", unitName)
	return nil
}

// stopUnitRestarts keeps systemd from restarting a router that the operator has stopped. The listed states exclude a
// unit that is itself running this command, as ExecStartPre or ExecStop.
func (a *app) stopUnitRestarts(ctx context.Context) error {
	// With another run directory, the command is not about the unit's router.
	if !unitUsesDir(a.layers.File, "run-dir", a.runDir) {
		return nil
	}

	u, ok := findUnit(ctx)
	active := slices.Contains([]string{"start", "running", "auto-restart", "auto-restart-queued"}, u.subState)
	if ok && active && slices.Contains(u.argv, "--foreground") {
		return stopUnit(ctx)
	}
	return nil
}

// dockerPending reports whether systemd accepts connections for a Docker that is not running yet. The
// unit is ordered before Docker, so Docker cannot answer until the router is ready.
func dockerPending(ctx context.Context, opts router.Options) bool {
	defaultDocker := opts.DockerAPI == "" &&
		slices.Contains([]string{"", docker.DefaultHost}, os.Getenv(dockerHostVariable))
	if os.Getenv(notifyVariable) == "" || !defaultDocker {
		return false
	}

	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	// The exit status adds nothing to the output.
	out, _ := systemctl(ctx, "is-active", "docker.socket", "docker.service")
	return slices.Equal(strings.Fields(out), []string{"active", "inactive"})
}
