package main

import (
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
