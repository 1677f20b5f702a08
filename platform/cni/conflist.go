package cni

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"unicode"
)

// bareEntry is weft's entry without any setting.
const bareEntry = `{"type": "weft"}`

// storedList is a network configuration as found on disk.
type storedList struct {
	Version  string            `json:"cniVersion"`
	Versions []string          `json:"cniVersions,omitempty"`
	Name     string            `json:"name"`
	Plugins  []json.RawMessage `json:"plugins"`

	DisableCheck json.RawMessage `json:"disableCheck,omitempty"`
	DisableGC    json.RawMessage `json:"disableGC,omitempty"`
	OnlyInlined  json.RawMessage `json:"loadOnlyInlinedPlugins,omitempty"`
}

// readList reads a configuration list, or the configuration of a single plugin. Apart from weft's own file, it ignores
// files that it cannot read or that do not mention weft.
func readList(path string) (list storedList, err error) {
	data, err := readFile(path)
	isOwnFile := filepath.Base(path) == confFile
	foreign := !isOwnFile && !bytes.Contains(data, []byte(`"`+Type+`"`))
	if foreign || errors.Is(err, os.ErrNotExist) {
		return list, nil
	}
	if err != nil {
		return list, err
	}

	// Windows editors write a byte-order mark or UTF-16, for which the JSON decoder's error would be cryptic.
	if bytes.HasPrefix(data, []byte("\ufeff")) || bytes.ContainsRune(data, 0) {
		return list, errors.New("invalid JSON: runtimes need UTF-8 without a byte-order mark")
	}
	if err := json.Unmarshal(data, &list); err != nil {
		return list, fmt.Errorf("invalid JSON: %w", err)
	}

	// A .conf or .json file holds a single plugin, not a list.
	if filepath.Ext(path) != ".conflist" {
		list.Plugins = []json.RawMessage{data}
	}
	if isOwnFile {
		return list, list.checkEntries(data)
	}
	return list, nil
}

// checkEntries finds the typos that leave the file valid JSON, but put weft's settings where an installation would drop
// them. data is the text of the whole file.
func (l storedList) checkEntries(data []byte) error {
	rule := []byte(`"weft.allow`)
	afterOwn := l.Plugins[slices.IndexFunc(l.Plugins, isWeftEntry)+1:]
	switch {
	case len(l.Plugins) == 0:
		return errors.New(`the list "plugins" is missing or empty`)
	case slices.ContainsFunc(afterOwn, isWeftEntry):
		return errors.New(`more than one plugin has the type "weft"`)
	case bytes.Count(data, rule) > bytes.Count(l.ownEntry(), rule):
		return errors.New(`weft.allow has no effect outside the plugin of type "weft"`)
	}
	return nil
}

// ownEntry returns weft's entry in the list, or else bareEntry.
func (l storedList) ownEntry() json.RawMessage {
	if i := slices.IndexFunc(l.Plugins, isWeftEntry); i >= 0 {
		return l.Plugins[i]
	}
	return json.RawMessage(bareEntry)
}

// ownSubnet returns the subnet of weft's entry as it is written, or "".
func (l storedList) ownSubnet() string {
	var own struct {
		Subnet string `json:"Subnet"`
	}
	// parseConfig reports a subnet of the wrong type.
	_ = json.Unmarshal(l.ownEntry(), &own)
	return own.Subnet
}

func pluginType(plugin json.RawMessage) string {
	var e struct {
		Type string `json:"Type"`
	}
	// An error leaves the type empty, which names no executable.
	_ = json.Unmarshal(plugin, &e)
	return e.Type
}

func isWeftEntry(plugin json.RawMessage) bool { return pluginType(plugin) == Type }

func usesWeft(path string) bool {
	l, err := readList(path)
	return err != nil || slices.ContainsFunc(l.Plugins, isWeftEntry)
}

// readFile reads a configuration. Anything but a regular file counts as missing.
func readFile(path string) ([]byte, error) {
	info, err := os.Stat(path)
	if err != nil || !info.Mode().IsRegular() {
		return nil, os.ErrNotExist
	}
	if info.Size() > maxConfigSize {
		return nil, errTooLarge
	}
	return os.ReadFile(path)
}

// isBlank reports whether a file has no settings to lose. It searches for no key, because the key may have the typo.
func isBlank(path string) bool {
	data, err := readFile(path)
	return err == nil && !bytes.ContainsFunc(data, unicode.IsLetter)
}

// confFiles returns the network configurations in a directory, in the order in which runtimes consider them.
func confFiles(dir string) (paths []string) {
	// An unreadable directory has no configurations.
	entries, _ := os.ReadDir(dir)
	for _, e := range entries {
		if !e.IsDir() && slices.Contains([]string{".conf", ".conflist", ".json"}, filepath.Ext(e.Name())) {
			paths = append(paths, filepath.Join(dir, e.Name()))
		}
	}
	return paths
}

// podConfFiles is like confFiles, but returns only weft's configurations if the first file delegates to weft.
func podConfFiles(dir string) []string {
	files := confFiles(dir)
	if len(files) == 0 || !delegatesToWeft(files[0]) {
		return files
	}
	return slices.DeleteFunc(files, func(path string) bool { return !usesWeft(path) })
}

// delegatesToWeft reports whether a configuration is that of Multus, and either names or embeds weft's configuration.
func delegatesToWeft(path string) bool {
	// An unreadable file does not delegate.
	data, _ := readFile(path)
	namesWeft := bytes.Contains(data, []byte(confFile)) || bytes.Contains(data, []byte(`"`+Type+`"`))
	return namesWeft && bytes.Contains(data, []byte(`"multus`))
}
