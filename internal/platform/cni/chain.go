package cni

import (
	"context"
	"encoding/json"
	"path/filepath"
	"slices"
)

const portmapEntry = `{"type": "portmap", "capabilities": {"portMappings": true}}`

// chainPlugins makes own weft's entry in the list, and adds or removes portmap. Other plugins stay, in their order and with
// their settings. The list then offers only the versions that all of them support.
func (in Installation) chainPlugins(ctx context.Context, list *storedList, own json.RawMessage) (warnings []string) {
	list.Version, list.Versions, list.Name = "1.0.0", offeredVersions, Type
	at := max(0, slices.IndexFunc(list.Plugins, isWeftEntry))
	list.Plugins = slices.Insert(slices.DeleteFunc(list.Plugins, isWeftEntry), at, own)
	if !slices.ContainsFunc(list.Plugins, isPortmap) {
		list.Plugins = slices.Insert(list.Plugins, at+1, json.RawMessage(portmapEntry))
	}

	var kept []json.RawMessage
	for _, plugin := range list.Plugins {
		problem := ""
		switch {
		case isWeftEntry(plugin):
		case isPortmap(plugin) && in.NoPortmap:
			continue
		default:
			problem = list.limitVersions(ctx,
				findPlugin(append([]string{in.BinDir}, in.OtherBinDirs...), pluginType(plugin)))
		}

		if problem != "" && isPortmap(plugin) {
			warnings = append(warnings, problem+", so host ports will not work: "+
				"install the CNI reference plugins and run this command again")
			continue
		}
		kept = append(kept, plugin)
		if problem != "" {
			warnings = append(warnings, problem+", so containers will not start: "+
				"install it, or remove it from "+in.ConfPath())
		}
	}
	list.Plugins = kept
	return warnings
}

func isPortmap(plugin json.RawMessage) bool { return pluginType(plugin) == "portmap" }

// findPlugin returns the path of a plugin. If no directory has it, that is the path in the first one.
func findPlugin(dirs []string, name string) string {
	name = filepath.Base(name)
	at := slices.IndexFunc(dirs, func(dir string) bool { return isExecutable(filepath.Join(dir, name)) })
	return filepath.Join(dirs[max(0, at)], name)
}

// limitVersions limits the list to the versions that the plugin at path supports. It returns why it could not.
func (l *storedList) limitVersions(ctx context.Context, path string) (problem string) {
	if !isExecutable(path) {
		return path + " does not exist"
	}

	theirs, err := pluginVersions(ctx, path)
	// A dynamically linked plugin does not run in weft's image.
	if err != nil {
		theirs = []string{l.Version}
	}
	common := slices.DeleteFunc(slices.Clone(l.Versions), func(v string) bool { return !slices.Contains(theirs, v) })
	if len(common) == 0 {
		return path + " is too old"
	}

	l.Versions = common
	if !slices.Contains(common, l.Version) {
		l.Version = common[len(common)-1]
	}
	return ""
}
