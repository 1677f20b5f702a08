package main

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"weft/router"
)

// change is a request of weft set, and the body of POST /settings.
type change struct {
	Set   map[string]string `json:"set"`   // values as on the command line, by name
	Reset []string          `json:"reset"` // these return to the settings file's value, or else to the default
}

func (c change) names() []string {
	return slices.Compact(slices.Sorted(slices.Values(slices.AppendSeq(slices.Clone(c.Reset), maps.Keys(c.Set)))))
}

// check rejects a change that names no setting, or one twice.
func (c change) check() error {
	var errs []error
	for _, name := range c.names() {
		_, set := c.Set[name]
		switch {
		case slices.Contains(notSettings, name):
			errs = append(errs, fmt.Errorf("--%s is not a setting: it applies to one launch", name))
		case settingFlags()[name] == nil:
			errs = append(errs, fail(didYouMean(name, settingNames()), "there is no setting %q", name))
		case set && slices.Contains(c.Reset, name):
			errs = append(errs, fmt.Errorf("--%s is both set and reset", name))
		}
	}
	return errors.Join(errs...)
}

// apply returns the settings after the change. It refuses what the mesh has fixed.
func (c change) apply(now settingValues, file settings, in router.Inherited) (settingValues, error) {
	if err := c.check(); err != nil {
		return nil, err
	}
	asked := settingValues{}
	for name, value := range c.Set {
		asked[name] = setting{name, value, sourceSaved}
	}
	for _, name := range c.Reset {
		if value, set := file.value(name); set {
			asked[name] = setting{name, value, sourceFile}
		} else if name == "ipalloc-init" { // without a value, the router would keep its last mode
			asked[name] = setting{name, "consensus", sourceSaved}
		}
	}
	parsed, _, err := asked.parse()
	if err != nil {
		return nil, err
	}
	next, inForce := now.over(nil), now.over(inheritedSettings(in))
	for _, name := range c.Reset {
		delete(next, name)
	}
	for name, s := range asked {
		s.Value = flagText(parsed.Flag(name))
		switch current := inForce.get(name); {
		case s.Value == current.Value && current.Source != sourceDefault:
		case s.fixedByMesh():
			return nil, errFixedByMesh(name)
		case name == "ipalloc-init" && strings.Contains(s.Value, "=") && in.Divided:
			return nil, fail("only consensus and observer apply to an existing mesh",
				"%s is fixed by the mesh, whose range is already divided", s.flag())
		}
		next[name] = s
	}
	return next, nil
}

func errFixedByMesh(name string) error {
	return fail("a mesh keeps the range and the default subnet that it was created with; "+
		"a network can have any subnet of that range", "--%s is fixed by the mesh", name)
}

// save records in the saved flags what the change has made of the settings that it names.
func (c change) save(next settingValues, file settings, stateDir string) error {
	saved, err := readSavedFlags(stateDir)
	if err != nil {
		return err
	}
	parsed, _, err := next.parse()
	if err != nil {
		return err
	}
	for _, name := range c.names() {
		if saved.remove(name); next[name].Source == sourceSaved {
			saved.put(parsed.Flag(name), file)
		}
	}
	return saved.write(stateDir)
}

// startCommand describes the command that runs a router in the foreground. Whatever supervises the router repeats that
// command, so weft set must not change what the command decides: the next restart would undo it.
type startCommand struct {
	ignoresSaved bool          // it lacks --resume
	settings     settingValues // its own, without the saved flags
}

func (a *app) newStartCommand(cmd *cobra.Command, resume bool) startCommand {
	return startCommand{ignoresSaved: !resume, settings: a.givenSettings(cmd, false)}
}

// permits returns an error, with the place to make the change instead, if the command fixes one of its settings.
func (s startCommand) permits(c change) error {
	for _, name := range c.names() {
		if s.settings[name].Source == sourceCommandLine {
			return fail("change the flag in the unit, container or script that starts the router",
				"--%s is fixed by the router's command line", name)
		}
	}
	for _, name := range c.names() {
		if s.ignoresSaved || s.settings[name].Source == sourceEnvironment {
			return fail(environmentHint(c), "--%s is fixed by the router's environment", name)
		}
	}
	return nil
}

// environmentHint explains how to make a change in the environment of the router that runs in this process.
func environmentHint(c change) string {
	var set, unset, kubectl []string
	for _, name := range c.names() {
		if value, ok := c.Set[name]; ok {
			set = append(set, envName(name)+"="+shellValue(value))
		} else {
			unset, kubectl = append(unset, envName(name)), append(kubectl, envName(name)+"-")
		}
	}
	edits := func(option string) string {
		var parts []string
		if len(set) > 0 {
			parts = append(parts, "with "+option+strings.Join(set, " "+option))
		}
		if len(unset) > 0 {
			parts = append(parts, "without "+strings.Join(unset, ", "))
		}
		return strings.Join(parts, " and ")
	}
	switch namespace := os.Getenv("POD_NAMESPACE"); { // see packaging/kubernetes.yaml
	case namespace != "":
		return "kubectl -n " + namespace + " set env daemonset/weft " + strings.Join(append(set, kubectl...), " ")
	case inImage():
		return "recreate the router's container " + edits("-e ")
	}
	return "restart the router " + edits("") + " in the environment of its unit or script"
}

// interruptions warns about the traffic that the step between two sets of settings interrupts, beyond what any
// restart does.
func interruptions(old, next settingValues, newTunnel bool) (warnings []string) {
	for _, name := range old.differences(next) {
		var text string
		switch was, is := old.get(name).Value, next.get(name).Value; {
		case name == "datapath" && newTunnel:
			text = "recreates the tunnel device: traffic to other hosts stops until the new one has connected"
		case name == "port":
			text = "interrupts traffic until the other hosts have learned the new port, which firewalls must allow"
		case name == "fast-path":
			text = "can cost running containers a few packets"
		case name == "node":
			text = "replaces the firewall rules, which can end open connections"
		case name == "dns-domain":
			text = "can break lookups of mesh names until all hosts have the same domain and containers are restarted"
		case name == "ipv6" && is == "false":
			text = "removes the IPv6 addresses that it gave to containers, which ends their connections"
		case name == "accept-routes" && was != "":
			text = "ends connections through routes that are no longer accepted"
		case name == "relay" && is == "off":
			text = "interrupts the traffic that this host relays"
		case name == "no-dns" && is == "true":
			text = "stops mesh names from resolving on this host"
		case name == "plugin" && is == "false":
			text = "stops Docker from starting containers on weft networks"
		default:
			continue
		}
		warnings = append(warnings, "changing --"+name+" "+text)
	}
	return warnings
}
