package attach

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"weft/api"
	"weft/internal/statedb"
	"weft/internal/walltime"
	"weft/internal/workload"
	"weft/router/statefile"
)

// KeptRulesFile is the file in the state directory that holds the `weft attach --allow` rules of workloads that have
// lost their attachment. It exists only while there are such workloads, and outlives `weft reset`.
const KeptRulesFile = "access-rules.json"

// maxKeptRules limits the workloads in KeptRulesFile. Podman and CNI runtimes do not report a workload's removal.
const maxKeptRules = 1024

// keptRules makes rules belong to a workload rather than to its addresses. An attachment ends with its last address,
// which happens to a workload that restarts, changes networks, or is given another container's address by Docker.
// Its next attachment inherits the rules.
type keptRules struct {
	path string
	log  *slog.Logger
	byID map[string]keptRule // by attachment.identity; guarded by store.mu
}

type keptRule struct {
	Name   string // for messages
	Access Access
	Since  time.Time
}

// identity identifies a workload across its attachments.
func (a *attachment) identity() string {
	if !a.isWorkload() {
		return a.Key
	}
	runtime, _, _ := strings.Cut(a.Key, ":")
	return runtime + ":" + cmp.Or(a.Workload.UID, workload.Container(a.Key))
}

func openKeptRules(stateDir string, log *slog.Logger) (*keptRules, error) {
	k := &keptRules{path: filepath.Join(stateDir, KeptRulesFile), log: log}
	b, err := os.ReadFile(k.path)
	if errors.Is(err, fs.ErrNotExist) {
		return k, nil
	}
	if err == nil {
		err = json.Unmarshal(b, &k.byID)
	}
	if err != nil {
		return nil, &api.Error{
			Msg: "cannot read the access rules of detached workloads from " + k.path,
			Err: err,
			Tip: "restore the file from a backup, or delete it and repeat `weft attach --allow` for those workloads",
		}
	}
	return k, nil
}

// change lets edit modify a copy of the entries, and writes it.
func (k *keptRules) change(edit func(map[string]keptRule)) (err error) {
	next := map[string]keptRule{}
	maps.Copy(next, k.byID)
	edit(next)
	if maps.Equal(next, k.byID) {
		return nil
	}
	if len(next) == 0 {
		if err = os.Remove(k.path); errors.Is(err, fs.ErrNotExist) {
			err = nil
		}
	} else if b, merr := json.MarshalIndent(next, "", "\t"); merr != nil {
		err = merr
	} else {
		err = statedb.WriteFile(k.path, b)
	}
	if err != nil {
		return statefile.Unwritten(err)
	}
	k.byID = next
	return nil
}

// forget deletes the rules of a workload, by its identity.
func (k *keptRules) forget(id string) error {
	if _, ok := k.byID[id]; !ok {
		return nil
	}
	return k.change(func(all map[string]keptRule) { delete(all, id) })
}

// keep records the rules of an attachment that ends.
func (k *keptRules) keep(a *attachment) error {
	if !a.Access.needsKeeping() {
		return k.forget(a.identity())
	}
	return k.change(func(all map[string]keptRule) {
		now := time.Now()
		for _, r := range all {
			now = walltime.NotBefore(r.Since, now)
		}
		all[a.identity()] = keptRule{a.displayName(), a.Access, now}
		if len(all) <= maxKeptRules {
			return
		}
		oldest := slices.MinFunc(slices.Collect(maps.Keys(all)), func(x, y string) int {
			return all[x].Since.Compare(all[y].Since)
		})
		k.log.Warn("discarding the access rules of the workload that has been detached the longest",
			"container", all[oldest].Name, "limit", maxKeptRules)
		delete(all, oldest)
	})
}

// follow is called before attachments are stored. It keeps the rules of those that end, and passes them on to new
// ones. An inherited entry stays until its new attachment ends, so a failed commit loses nothing.
func (k *keptRules) follow(present map[string]*attachment, as []*attachment) error {
	for _, a := range as {
		switch have := present[a.Key]; {
		case have != nil && len(a.Addrs) == 0:
			if err := k.keep(have); err != nil {
				return err
			}
		case have == nil && len(a.Addrs) > 0 && a.Access.From != AccessFlag:
			was := k.previous(present, a)
			stillLost := was.From == AccessLost && a.Access.From != AccessLabel
			if was.overridesLabel() || stillLost {
				a.Access = was
			}
		}
	}
	return nil
}

// previous returns the rules that the workload of a new attachment had before.
func (k *keptRules) previous(present map[string]*attachment, a *attachment) Access {
	if a.Workload.UID != "" { // a pod's new sandbox may be attached before its old one is detached
		for _, other := range present {
			if other.Workload.UID == a.Workload.UID && other.Access.needsKeeping() {
				return other.Access
			}
		}
	}
	return k.byID[a.identity()].Access
}

// discard replaces all rules with a mark that closes their workloads, for a reset that ends the given attachments.
// The rules' names and addresses may mean something else in the next mesh. It returns what to tell the user.
func (k *keptRules) discard(attached []*attachment) (warnings []string) {
	var names, closed []string
	err := k.change(func(all map[string]keptRule) {
		for _, a := range attached {
			delete(all, a.identity())
			if a.Access.needsKeeping() {
				all[a.identity()] = keptRule{a.displayName(), a.Access, time.Now()}
			}
		}
		for id, r := range all {
			names = append(names, r.Name)
			if runtimeOf(id).isBare() { // only `weft attach` connects it again
				delete(all, id)
				continue
			}
			all[id], closed = keptRule{r.Name, Access{From: AccessReset}, r.Since}, append(closed, r.Name)
		}
	})
	list := func(names []string) string { return strings.Join(slices.Sorted(slices.Values(names)), ", ") }
	if len(names) > 0 {
		warnings = append(warnings, "discarded the `weft attach --allow` rules of "+list(names))
	}
	switch {
	case len(closed) == 0:
	case err != nil:
		warnings = append(warnings, fmt.Sprintf("stop these workloads before the next launch, "+
			"which could reconnect them without rules: %s: %v", list(closed), err))
	default:
		warnings = append(warnings, fmt.Sprintf("after the next launch, these workloads accept no mesh connections "+
			"until you set their rules again: %s\n%s remains for that purpose; delete it if you uninstall weft",
			list(closed), k.path))
	}
	return warnings
}

// DiscardRules does for a reset without a router what [Containers.DetachAll] does with `weft attach --allow` rules.
// It returns what to tell the user.
func DiscardRules(stateDir string) (warnings []string) {
	k, err := openKeptRules(stateDir, slog.New(slog.DiscardHandler))
	if err != nil {
		return []string{api.Describe(err)}
	}
	all, err := readAttachments(filepath.Join(stateDir, statefile.Name))
	if err != nil {
		warnings = []string{fmt.Sprintf("cannot tell which workloads had `weft attach --allow` rules, "+
			"so the next launch may reconnect them without rules: %v", err)}
	}
	return append(warnings, k.discard(slices.Collect(maps.Values(all)))...)
}

// forgetRules deletes the kept rules of a workload, by its identity.
func (s *store) forgetRules(id string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.kept.forget(id)
}

// discardRules is keptRules.discard.
func (s *store) discardRules(attached []*attachment) (warnings []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.kept.discard(attached)
}
