package main

import (
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"

	"weft/api"
	"weft/cmd/weft/internal/settings"
	"weft/internal/shell"
)

// sudo logs its command line, and the value of each variable that it preserves. No hint may put a secret in either.

// tokenStart matches a join token in a variable, even a corrupt one, but no host name such as my-weft1-host.
var tokenStart = regexp.MustCompile(`(?i)(^|[^\w./-])` + tokenPrefix)

const needsRootFormat = "weft %s needs root privileges to configure this host"

// needRoot returns an error unless the process runs as root.
func (a *app) needRoot(command string) error {
	if a.euid() == 0 {
		return nil
	}
	return fail(a.sudoHint(command), needsRootFormat, command)
}

// needRootToLaunch is needRoot for a launch. sudo logs its arguments and the variables that it preserves, so if the
// secret is in one of those, the hint explains how to pass it on stdin instead. peersTyped reports whether the peers
// are arguments, as opposed to WEFT_PEERS.
func (a *app) needRootToLaunch(source secretSource, peers peerArgs, peersTyped bool) error {
	if a.euid() == 0 {
		return nil
	}

	// A secret in a file, or one that will be prompted for, is safe with sudo.
	isFile := strings.HasSuffix(source.flag, "-file") || a.layers.FromFile[source.flag]
	isLiteral := source.flag != "" && source.value != "-" && !isFile

	var step string
	switch {
	case isLiteral && a.layers.FromEnv[source.flag]:
		step = fmt.Sprintf("pipe $%s into the command, add `--%s-file -`", settings.EnvName(source.flag), source.flag)
	case peersTyped && len(peers.Tokens) > 0:
		step = "pipe the token into the command, put `--token-file -` in its place"
	case isLiteral:
		step = fmt.Sprintf("pipe the %s into the command, replace --%[1]s with `--%[1]s-file -`", source.flag)
	case !peersTyped && tokenStart.MatchString(os.Getenv(peersVariable)):
		added := append([]string{"--token-file", "-"}, peers.Hosts...)
		step = fmt.Sprintf("pipe the token in $%s into the command, add `%s`", peersVariable, shell.Join(added))
	default:
		return a.needRoot("launch")
	}

	hint := step + ", and run it with sudo" + a.sudoPreserveFlag() +
		"; sudo would log a secret in an argument or variable"
	return fail(hint, needsRootFormat, "launch")
}

// sudoHint says how to repeat this command as root.
func (a *app) sudoHint(command string) string {
	preserve := a.sudoPreserveFlag()
	if a.hasArgs || preserve != "" {
		return "run the same command with sudo" + preserve
	}
	return "sudo weft " + command
}

// sudoPreserveFlag returns a space and the flag with which sudo keeps the settings in the environment, or "" if there
// are none. It omits secrets, and unknown variables, which may be misspelled secrets.
func (a *app) sudoPreserveFlag() string {
	known := knownVariables(a.root)
	var names []string
	for _, variable := range os.Environ() {
		name, value, _ := strings.Cut(variable, "=")
		isSecret := slices.Contains(secretEnv, name) && value != "-" // "-" requests a prompt
		if slices.Contains(known, name) && value != "" && !isSecret && !tokenStart.MatchString(value) {
			names = append(names, name)
		}
	}

	if len(names) == 0 {
		return ""
	}
	return " --preserve-env=" + strings.Join(names, ",")
}

// withoutLoggedToken corrects the advice to use sudo for a command that needs only the addresses in its tokens.
func (p peerArgs) withoutLoggedToken(err error) error {
	if len(p.Tokens) == 0 || !strings.Contains(api.Describe(err), "sudo") {
		return err
	}
	return fail("sudo would log the token, so give these peers instead: "+shell.Join(p.Targets), "%w", err)
}
