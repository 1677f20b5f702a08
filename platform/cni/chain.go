package cni

import (
	"cmp"
	"context"
	"encoding/json"
	"path/filepath"
	"slices"
)

const portmapEntry = `{"type": "portmap", "capabilities": {"portMappings": true}}`

// chainPlugins makes weftEntry the entry of weft in the list, and adds or removes portmap. Other plugins stay, in their
// order and with their settings. The list then offers only the CNI versions that all of them support.
func (in Installation) chainPlugins(
	ctx context.Context, list *storedList, weftEntry json.RawMessage,
) (warnings []string) {
	list.Version, list.Versions, list.Name = "1.0.0", offeredVersions, cmp.Or(list.Name, Type)
	// The new entry takes the place of the old one, or comes first. A missing portmap goes directly after it.
	weftIndex := max(0, slices.IndexFunc(list.Plugins, isWeftEntry))
	list.Plugins = slices.Insert(slices.DeleteFunc(list.Plugins, isWeftEntry), weftIndex, weftEntry)
	if !slices.ContainsFunc(list.Plugins, isPortmap) {
		list.Plugins = slices.Insert(list.Plugins, weftIndex+1, json.RawMessage(portmapEntry))
	}

	// Check that each of the other plugins is installed, and has a CNI version in common with the rest.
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

		// Containers can do without portmap, so an unusable one is dropped. Any other plugin is the user's, and stays.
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

	supported, err := pluginVersions(ctx, path)
	// A dynamically linked plugin does not run in weft's image. Assume that it supports the list's version.
	if err != nil {
		supported = []string{l.Version}
	}
	common := slices.DeleteFunc(slices.Clone(l.Versions), func(v string) bool { return !slices.Contains(supported, v) })
	if len(common) == 0 {
		return path + " is too old"
	}

	l.Versions = common
	if !slices.Contains(common, l.Version) {
		// The versions are in ascending order, so this is the newest.
		l.Version = common[len(common)-1]
	}
	return ""
}
