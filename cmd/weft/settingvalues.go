package main

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"weft/internal/textinput"
	"weft/router"
)

// A setting is a flag of launch that can be saved. No setting holds a secret.
type setting struct {
	Name   string `json:"name"`
	Value  string `json:"value"` // as on the command line
	Source string `json:"source"`
}

// Sources of a setting.
const (
	sourceDefault     = "default"
	sourceMesh        = "mesh"         // chosen by the host that created the mesh
	sourceFile        = "file"         // settingsFile
	sourceSaved       = "saved"        // by a launch or by weft set
	sourceCommandLine = "command-line" // of this router only
	sourceEnvironment = "environment"  // of this router only
	sourceAPI         = "api"          // PUT /log-level
)

// notSettings lists the other flags of launch: they apply to one launch only, locate the saved flags themselves, or
// hold the mesh secret, which is already in the state.
var notSettings = []string{"password", "password-file", "token", "token-file", "weak-password",
	"resume", "foreground", "json", "help", "state-dir", "run-dir"}

// meshSettings are chosen when the mesh is created.
var meshSettings = []string{"ipalloc-range", "ipalloc-default-subnet"}

// settingValues holds the settings that have a source other than the default, by name.
type settingValues map[string]setting

// blankLaunch returns a command that has the flags of launch, none of them set.
func blankLaunch() (*cobra.Command, *launchFlags) {
	cmd, f := new(cobra.Command), new(launchFlags)
	f.define(cmd)
	return cmd, f
}

// settingFlags returns the flag of each setting, with its default value. Callers must not change them.
var settingFlags = sync.OnceValue(func() map[string]*pflag.Flag {
	cmd, _ := blankLaunch()
	flags := map[string]*pflag.Flag{}
	cmd.Flags().VisitAll(func(f *pflag.Flag) {
		if !slices.Contains(notSettings, f.Name) {
			flags[f.Name] = f
		}
	})
	return flags
})

func settingNames() []string { return slices.Sorted(maps.Keys(settingFlags())) }

// flagText returns a flag's value as it is written on the command line.
func flagText(f *pflag.Flag) string {
	text := f.Value.String()
	if _, list := f.Value.(pflag.SliceValue); list {
		return text[1 : len(text)-1] // CSV in brackets
	}
	return text
}

// givenSettings returns the settings of a launch command. saved tells whether the router's next start will find those
// from the command line and the environment among the saved flags.
func (a *app) givenSettings(cmd *cobra.Command, saved bool) settingValues {
	given := settingValues{}
	for name := range settingFlags() {
		f := cmd.Flag(name)
		if !f.Changed {
			continue
		}
		source := sourceCommandLine
		switch {
		case a.fromFile[name] && !a.fromSaved[name]:
			source = sourceFile
		case saved || a.fromSaved[name]:
			source = sourceSaved
		case a.fromEnv[name]:
			source = sourceEnvironment
		}
		given[name] = setting{name, flagText(f), source}
	}
	return given
}

// get returns a setting, or its default.
func (v settingValues) get(name string) setting {
	if s, ok := v[name]; ok {
		return s
	}
	return setting{name, flagText(settingFlags()[name]), sourceDefault}
}

// list returns the named settings, including those that have their default.
func (v settingValues) list(names []string) []setting {
	out := []setting{}
	for _, name := range names {
		out = append(out, v.get(name))
	}
	return out
}

// over returns v, completed with the settings of base that it lacks.
func (v settingValues) over(base settingValues) settingValues {
	out := settingValues{}
	maps.Copy(out, base)
	maps.Copy(out, v)
	return out
}

// effect returns the same text for two values of a setting if they configure a router alike.
func (s setting) effect() string {
	switch {
	case s.Name == "fast-path" && s.Source == sourceDefault: // an explicit true also enables it on older kernels
		return "auto"
	case s.Name == "ipalloc-init" && s.Value == "":
		return "consensus"
	}
	return s.Value
}

// differences returns the names of the settings that differ between v and other, sorted.
func (v settingValues) differences(other settingValues) []string {
	same := func(name string) bool { return v.get(name).effect() == other.get(name).effect() }
	return slices.DeleteFunc(settingNames(), same)
}

// fixedByMesh reports whether only the creation of a mesh can give the setting this value.
func (s setting) fixedByMesh() bool { return slices.Contains(meshSettings, s.Name) && s.Value != "" }

// flag returns the setting as an argument for a shell.
func (s setting) flag() string {
	if s.Value != "" && s.Value == settingFlags()[s.Name].NoOptDefVal {
		return "--" + s.Name
	}
	return "--" + s.Name + "=" + shellValue(s.Value)
}

// shellValue quotes the text after an equals sign, unless it is empty or a plain list.
func shellValue(value string) string {
	if word := "x" + strings.ReplaceAll(value, ",", ""); textinput.ShellQuote(word) == word {
		return value
	}
	return textinput.ShellQuote(value)
}

func flagsOf(list []setting) string {
	var words []string
	for _, s := range list {
		words = append(words, s.flag())
	}
	return strings.Join(words, " ")
}

// parse returns a launch command with these settings.
func (v settingValues) parse() (*cobra.Command, *launchFlags, error) {
	cmd, f := blankLaunch()
	for name, s := range v {
		if err := setFlag(cmd, name, s.Value); err != nil {
			return nil, nil, fmt.Errorf("--%s: %w", name, err)
		}
	}
	return cmd, f, nil
}

// resumeConfig validates the settings, and returns the configuration of a router that resumes with them. Like one that
// starts at boot, it takes its secret and its peers from the state.
func (v settingValues) resumeConfig(stateDir, runDir string) (launchConfig, error) {
	cmd, f, err := v.parse()
	if err != nil {
		return launchConfig{}, err
	}
	f.o.StateDir, f.o.RunDir, f.o.Resume = stateDir, runDir, true
	c, err := f.config(cmd.Flags())
	c.Settings = v
	return c, err
}

// inheritedSettings returns the values that a router uses in place of the defaults.
func inheritedSettings(in router.Inherited) settingValues {
	v := settingValues{}
	add := func(name, value, source string) { v[name] = setting{name, value, source} }
	if in.Range.IsValid() {
		add("ipalloc-range", in.Range.String(), sourceMesh)
		add("ipalloc-default-subnet", in.DefaultSubnet.String(), sourceMesh)
	}
	if in.Init != "" {
		add("ipalloc-init", in.Init, sourceSaved)
	}
	return v
}
