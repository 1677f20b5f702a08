package cni

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"github.com/containernetworking/cni/pkg/invoke"

	"weft/api/workload"
	"weft/internal/atomicfile"
)

// The directories in which container runtimes look by default.
const (
	DefaultBinDir  = "/opt/cni/bin"
	DefaultConfDir = "/etc/cni/net.d"
)

// confFile is the name of the installed configuration. Kubernetes uses the first file in lexical order.
const confFile = "10-weft.conflist"

// SubnetDropped begins the warning that [Installation.Install] has removed the subnet from the configuration.
const SubnetDropped = "new containers will join the default subnet"

// ErrLeftInvalid reports that [Installation.Install] has not written the configuration.
var ErrLeftInvalid = errors.New("is invalid, and was left unchanged to keep its settings")

// StatusLeftInvalid is the exit status of `weft cni install` for [ErrLeftInvalid].
const StatusLeftInvalid = 3

// Installation describes where and how the plugin is installed.
type Installation struct {
	BinDir, ConfDir string
	OtherBinDirs    []string // where the runtime also looks for plugins
	RunDir          string   // of the router, as the host sees it
	Subnet          string   // empty: the mesh's default subnet
	NoPortmap       bool
}

// ConfPath returns the path of the network configuration.
func (in Installation) ConfPath() string { return filepath.Join(in.ConfDir, confFile) }

// BinPath returns the path of the plugin's executable.
func (in Installation) BinPath() string { return filepath.Join(in.BinDir, Type) }

// Install copies the executable at program and writes the network configuration. It replaces files atomically, and
// leaves those that are up to date. Plugins and settings that were added to the configuration stay in it, and it keeps
// its network's name and its mode.
//
// An invalid configuration stays unchanged, because a replacement would start containers without their access rules.
// The error is then [ErrLeftInvalid], and the executable is installed.
func (in Installation) Install(ctx context.Context, program string) (warnings []string, err error) {
	// Validate the flags before changing any file. The bare entry has no settings, so an error means that a flag is
	// invalid.
	if _, err := in.updateEntry(json.RawMessage(bareEntry)); err != nil {
		return nil, err
	}

	binary, err := os.ReadFile(program)
	if err != nil {
		return nil, err
	}
	// The executable comes first: a runtime may use the configuration as soon as it appears.
	if err := replaceFile(in.BinPath(), binary, permissions{0o755, -1, -1}); err != nil {
		return nil, err
	}

	text, warnings, err := in.renderConfig(ctx)
	if err != nil {
		return nil, fmt.Errorf("%s %w: %w; correct the file, and run this command again",
			in.ConfPath(), ErrLeftInvalid, err)
	}
	if err := replaceFile(in.ConfPath(), text, confPermissions(in.ConfPath())); err != nil {
		return nil, err
	}

	if files := podConfFiles(in.ConfDir); len(files) > 0 && files[0] != in.ConfPath() {
		warnings = append(warnings, "Kubernetes will use "+files[0]+" instead, because it sorts first: "+moveAway)
	}
	return warnings, nil
}

// renderConfig returns the configuration to install, which is the present file with the flags applied. An error says
// what is wrong with that file.
func (in Installation) renderConfig(ctx context.Context) (text []byte, warnings []string, err error) {
	// A CNI configuration is a list of plugins, of which weft is one.
	list, err := readList(in.ConfPath())
	if err != nil {
		// An invalid file is replaced only if it has no settings to lose.
		if !isBlank(in.ConfPath()) {
			return nil, nil, err
		}
		warnings = append(warnings, fmt.Sprintf("replacing %s: %v", in.ConfPath(), err))
	}

	weftEntry, err := in.updateEntry(list.ownEntry())
	if err != nil {
		return nil, nil, err
	}

	// Unlike the entry's other settings, its subnet is dropped unless --subnet repeats it, so warn about that.
	if old := list.ownSubnet(); old != "" && in.Subnet == "" {
		warnings = append(warnings, fmt.Sprintf("%s instead of %s: to undo that, add --subnet %[2]s to the command, "+
			"or WEFT_SUBNET=%[2]s to the DaemonSet", SubnetDropped, old))
	}

	// Put the updated entry into the list, and add or remove the portmap plugin.
	oldVersion := list.Version
	warnings = append(warnings, in.chainPlugins(ctx, &list, weftEntry)...)
	if oldVersion != "" && oldVersion != list.Version {
		warnings = append(warnings, fmt.Sprintf("cniVersion in %s has changed from %.32q to %q",
			in.ConfPath(), oldVersion, list.Version))
	}

	text, err = json.MarshalIndent(list, "", "  ")
	return append(text, '\n'), warnings, err
}

// updateEntry applies the flags to weft's entry, and keeps the entry's other settings.
func (in Installation) updateEntry(entry json.RawMessage) (json.RawMessage, error) {
	// Decoding would hide a repeated field.
	if err := checkFields("", entry); err != nil {
		return nil, err
	}

	// fields keeps every setting of the entry. Decoding into old merges the entry's capabilities over the default ones.
	var fields map[string]any
	old := config{Capabilities: map[string]bool{"ips": true, "mac": true}}
	for _, into := range []any{&fields, &old} {
		if err := json.Unmarshal(entry, into); err != nil {
			return nil, undecodableError(err)
		}
	}

	fields["capabilities"] = old.Capabilities
	delete(fields, "runDir")
	if in.RunDir != workload.DefaultRunDir {
		fields["runDir"] = in.RunDir
	}
	if in.Subnet != "" {
		fields["subnet"] = in.Subnet
	}

	// A subnet is validated before it is dropped, so that a typo in it does not select the default subnet.
	text, _ := json.Marshal(fields) // what was decoded can be encoded
	if _, err := parseConfig(text); err != nil {
		return nil, err
	}
	if in.Subnet == "" {
		delete(fields, "subnet")
	}
	return json.Marshal(fields)
}

// pluginVersions asks a plugin which versions of the specification it supports.
func pluginVersions(ctx context.Context, path string) ([]string, error) {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	info, err := invoke.GetVersionInfo(ctx, path, nil)
	if err != nil {
		return nil, err
	}
	return info.SupportedVersions(), nil
}

// Uninstall removes the configuration and the executable. It is idempotent.
func (in Installation) Uninstall() error {
	for _, path := range []string{in.ConfPath(), in.BinPath()} {
		if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return nil
}

// permissions are the mode and owner of a file. An ID of -1 stands for that of this process.
type permissions struct {
	mode     fs.FileMode
	uid, gid int
}

// confPermissions returns the permissions that the configuration at path keeps.
func confPermissions(path string) permissions {
	info, err := os.Stat(path)
	if err != nil {
		return permissions{0o644, -1, -1}
	}

	// Changing the owner needs a privilege, so the owner is kept only if it decides who can read the file.
	mode := info.Mode().Perm()
	if stat, ok := info.Sys().(*syscall.Stat_t); ok && mode&syscall.S_IROTH == 0 {
		return permissions{mode, int(stat.Uid), int(stat.Gid)}
	}
	return permissions{mode, -1, -1}
}

// replaceFile writes a file atomically and durably, unless it has this content and mode already.
func replaceFile(path string, content []byte, perm permissions) error {
	if info, err := os.Stat(path); err == nil && info.Mode().Perm() == perm.mode {
		if old, err := os.ReadFile(path); err == nil && bytes.Equal(old, content) {
			return nil
		}
	}

	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return err
	}
	f, err := os.CreateTemp(filepath.Dir(path), ".weft-*.tmp")
	if err != nil {
		return fmt.Errorf("write %s: %w", path, err)
	}
	if err := errors.Join(f.Chmod(perm.mode), f.Chown(perm.uid, perm.gid)); err != nil {
		return errors.Join(err, f.Close(), os.Remove(f.Name()))
	}
	return atomicfile.Commit(f, path, content)
}
