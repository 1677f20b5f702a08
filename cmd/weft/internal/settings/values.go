package settings

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/spf13/pflag"

	"weft/internal/shell"
	"weft/router"
)

// A Setting is a flag of launch that can be saved. No setting holds a secret.
type Setting struct {
	Name   string `json:"name"`
	Value  string `json:"value"` // as on the command line
	Source string `json:"source"`
}

// Sources of a setting.
const (
	SourceDefault     = "default"
	SourceMesh        = "mesh"         // chosen by the host that created the mesh
	SourceFile        = "file"         // FilePath
	SourceSaved       = "saved"        // by a launch or by weft set
	SourceCommandLine = "command-line" // of this router only
	SourceEnvironment = "environment"  // of this router only
	SourceAPI         = "api"          // PUT /log-level
)

// Values holds the settings that have a source other than the default, by name.
type Values map[string]Setting

// Get returns a setting, or its default.
func (v Values) Get(name string) Setting {
	if s, ok := v[name]; ok {
		return s
	}
	return Setting{name, settingFlags()[name].Value.String(), SourceDefault}
}

// List returns the named settings, including those that have their default.
func (v Values) List(names []string) []Setting {
	out := []Setting{}
	for _, name := range names {
		out = append(out, v.Get(name))
	}
	return out
}

// Over returns v, completed with the settings of base that it lacks.
func (v Values) Over(base Values) Values {
	out := Values{}
	maps.Copy(out, base)
	maps.Copy(out, v)
	return out
}

// Effect returns the same text for two values of a setting if they configure a router alike.
func (s Setting) Effect() string {
	switch {
	case s.Name == "fast-path" && s.Source == SourceDefault: // an explicit true also enables it on older kernels
		return "auto"
	case s.Name == "ipalloc-init" && s.Value == "":
		return "consensus"
	}
	return s.Value
}

// Differences returns the names of the settings that differ between v and other, sorted.
func (v Values) Differences(other Values) []string {
	same := func(name string) bool { return v.Get(name).Effect() == other.Get(name).Effect() }
	return slices.DeleteFunc(Names(), same)
}

// FixedByMesh reports whether only the creation of a mesh can give the setting this value.
func (s Setting) FixedByMesh() bool { return slices.Contains(MeshNames, s.Name) && s.Value != "" }

// Flag returns the setting as an argument for a shell.
func (s Setting) Flag() string {
	if s.Value != "" && s.Value == settingFlags()[s.Name].NoOptDefVal {
		return "--" + s.Name
	}
	return "--" + s.Name + "=" + ShellValue(s.Value)
}

// ShellValue quotes the text after an equals sign, unless it is empty or a plain list.
func ShellValue(value string) string {
	if value == "" {
		return value
	}
	return shell.Quote(value)
}

// FlagsOf returns the settings as arguments for a shell.
func FlagsOf(list []Setting) string {
	var words []string
	for _, s := range list {
		words = append(words, s.Flag())
	}
	return strings.Join(words, " ")
}

// parseAsFlags returns the flags of a launch with these settings.
func (v Values) parseAsFlags() (*pflag.FlagSet, *Flags, error) {
	flags, f := BlankFlags()
	for name, s := range v {
		if err := setFlag(flags, name, s.Value); err != nil {
			return nil, nil, fmt.Errorf("--%s: %w", name, err)
		}
	}
	return flags, f, nil
}

// Inherited returns the values that a router uses in place of the defaults.
func Inherited(in router.Inherited) Values {
	v := Values{}
	add := func(name, value, source string) { v[name] = Setting{name, value, source} }
	if in.Range.IsValid() {
		add("ipalloc-range", in.Range.String(), SourceMesh)
		add("ipalloc-default-subnet", in.DefaultSubnet.String(), SourceMesh)
	}
	if in.Init != "" {
		add("ipalloc-init", in.Init, SourceSaved)
	}
	return v
}

// DisplayValue returns the value for a table. A default that the router computes is described as in the flag's help.
func (s Setting) DisplayValue() string {
	if f := settingFlags()[s.Name]; f != nil && s.Source == SourceDefault {
		if _, described, ok := strings.Cut(f.Usage, " (default "); ok {
			return "(" + described
		}
	}
	return cmp.Or(s.Value, "-")
}
