package main

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"weft/cmd/weft/internal/settings"
	"weft/internal/textinput"
	"weft/router"
)

func TestCannotSupervise(t *testing.T) {
	const shown = "Type=notify\nExecStart={ path=/proc/self/exe ; argv[]=/proc/self/exe launch --foreground --resume ; ignore_errors=no }\n" +
		"LoadState=loaded\nSubState=dead\nFragmentPath=/lib/systemd/system/weft.service\n"
	if _, ok := parseUnit(strings.Replace(shown, "loaded", "masked", 1)); ok {
		t.Error("a masked unit counts as installed")
	}

	for _, c := range []struct{ old, replacement, stateDir, inFile, want string }{
		{stateDir: router.DefaultStateDir},
		{stateDir: "/srv/weft", inFile: "srv/weft/"},
		{stateDir: "/srv/weft", want: "--state-dir differs"},
		{stateDir: router.DefaultStateDir, inFile: "/srv/weft", want: "--state-dir differs"},
		{old: "/proc/self/exe", replacement: "/opt/weft", want: "runs another program, /opt/weft"},
		{old: "notify", replacement: "simple", want: "is not of Type=notify"},
		{old: " --foreground", want: "is not of Type=notify"},
	} {
		u, ok := parseUnit(strings.ReplaceAll(shown, c.old, c.replacement))
		s := settings.File{Vars: map[string]textinput.Assignment{"WEFT_STATE_DIR": {Value: c.inFile}}}
		got := u.whyCannotSupervise("/proc/self/exe", router.Options{RunDir: router.DefaultRunDir, StateDir: c.stateDir}, s)
		if !ok || !strings.Contains(got, c.want) || (c.want == "" && got != "") {
			t.Errorf("%+v: whyCannotSupervise = %q, want %q", c, got, c.want)
		}
	}
}

// A host that starts before its state directory is mounted gets a new identity. The unit must not pull in the mount,
// though, because Docker would then wait for a disk that is unlocked by hand.
func TestUnitWaitsForTheStateDisk(t *testing.T) {
	unit, err := os.ReadFile("../../packaging/weft.service")
	if err != nil {
		t.Fatal(err)
	}

	var after []string
	for line := range strings.Lines(string(unit)) {
		switch key, value, _ := strings.Cut(line, "="); key {
		case "After":
			after = append(after, strings.Fields(value)...)
		case "RequiresMountsFor", "WantsMountsFor", "StateDirectory":
			t.Errorf("%s starts a mount that has noauto", key)
		}
	}

	// PrivateTmp already makes the unit wait for /var.
	for dir := router.DefaultStateDir; dir != "/var"; dir = filepath.Dir(dir) {
		if mount := strings.ReplaceAll(dir[1:], "/", "-") + ".mount"; !slices.Contains(after, mount) {
			t.Errorf("the unit starts after %v, which lacks %s", after, mount)
		}
	}
}

// A crashed router must be back before musl repeats its query after 2.5 s. One that cannot start must neither spin nor
// be given up.
func TestUnitRetries(t *testing.T) {
	unit, err := os.ReadFile("../../packaging/weft.service")
	if err != nil {
		t.Fatal(err)
	}

	for _, want := range []string{"Restart=on-failure", "RestartSec=1", "StartLimitIntervalSec=0"} {
		if !slices.Contains(strings.Split(string(unit), "\n"), want) {
			t.Errorf("the unit lacks the line %s", want)
		}
	}
}
