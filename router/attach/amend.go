package attach

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"weft/api"
	"weft/docker"
	"weft/host"
	"weft/internal/workload"
	"weft/router/payload"
)

// amends reports whether the request, if its workload is attached, changes that attachment without adding an address.
func (req Request) amends() bool {
	return req.spec == nil && len(req.Addrs) == 0 && (req.Allow != nil || req.RemoveAllow || req.Labels != nil)
}

// onlyRules reports whether the request has no option besides those for access rules.
func (req Request) onlyRules() bool {
	return req.Labels == nil && !req.WithoutDNS && !req.RewriteHosts && len(req.AddHosts) == 0 && !req.NoMulticastRoute
}

// checkLabels validates the labels for a bare namespace. It moves their rules to Allow, since both are set by the
// same command.
func (req Request) checkLabels() (Request, error) {
	if req.Labels == nil {
		return req, nil
	}
	if !runtimeOf(req.Container).isBare() {
		return req, api.BadRequest("set the labels of a container when you create it, with its runtime",
			"--label is for netns:/path and pid:N, and %s is neither", req.Container)
	}
	sample := payload.NameKey{Addr: host.Gateway, Container: req.Container}
	if _, err := payload.EncodeName(payload.Set, sample); err != nil {
		return req, api.BadRequest("use a shorter path", "a namespace with so long a path cannot have labels")
	}
	for _, key := range slices.Sorted(maps.Keys(req.Labels)) {
		if err := workload.CheckLabel(key); err != nil {
			return req, api.BadRequest("", "%v", err)
		}
		if !workload.IsLabel(key) {
			return req, api.BadRequest("weft reads only weft.* and traefik.* labels",
				"the label %s would have no effect", workload.ShowKey(key))
		}
	}
	if x := (Access{}).withLabels(req.Container, req.Labels); x.Restricted() {
		req.Allow, req.Labels = cmp.Or(req.Allow, &x.Rules), maps.Clone(req.Labels)
		maps.DeleteFunc(req.Labels, func(key, _ string) bool { return workload.IsAllowLabel(key) })
	}
	return req, nil
}

// isCalled reports whether name is the attachment's name, its container's ID, or a prefix of that ID.
func (a *attachment) isCalled(name string) bool {
	hasName := a.Name == name && name != "" && !a.isOwn()
	return hasName || a.hasID(name)
}

// hasID reports whether id is at least the first four characters of the container's ID.
func (a *attachment) hasID(id string) bool {
	if a.isWorkload() {
		isPrefix := len(id) >= 4 && strings.HasPrefix(workload.Container(a.Key), id)
		return id == workload.Container(a.Key) || isPrefix
	}
	return a.isDocker() && len(id) >= 4 && strings.HasPrefix(a.Key, id)
}

// findAttached returns the attachment that name refers to, or nil if there is none. Unlike KeyOf, it prefers Docker's
// view to the stored names, which may be outdated, and refuses a name that two runtimes use: the rules would
// otherwise go to the wrong workload.
func (cs *Containers) findAttached(ctx context.Context, name string) (*attachment, error) {
	all := cs.store.snapshot()
	if all[name] != nil {
		return all[name], nil
	}
	if path := namespaceOf(name); path != "" {
		return inNamespace(all, path), nil
	}
	var byName, byID []string
	c, err := docker.Container{}, docker.ErrNotFound
	if runtimeOf(name) == RuntimeDocker {
		c, err = inspectOwner(ctx, cs.o.Docker, name)
	}
	if err == nil {
		key := c.ID
		if a := inNamespace(all, pidNetNS(c.PID)); a != nil && a.isWorkload() { // as with Nomad's Docker driver
			key = a.Key
		}
		if c.Name != name && strings.HasPrefix(c.ID, name) {
			byID = []string{key}
		} else {
			byName = []string{key}
		}
	}
	dockerKnows := err == nil || errors.Is(err, docker.ErrNotFound)
	for key, a := range all {
		switch {
		case a.isDocker() && dockerKnows, !a.isCalled(name):
		case a.Name == name:
			byName = append(byName, key)
		default:
			byID = append(byID, key)
		}
	}
	if len(byName) == 0 {
		byName = byID
	}
	switch byName = slices.Compact(byName); len(byName) {
	case 0:
		return nil, nil
	case 1:
		return all[byName[0]], nil
	}
	return nil, ambiguous(name, byName)
}

// inNamespace returns the running attachment of the network namespace at path, or nil.
func inNamespace(all map[string]*attachment, path string) *attachment {
	id, err := host.NetNSID(path)
	for _, a := range all {
		if err == nil && a.running && a.NSID == id {
			return a
		}
	}
	return nil
}

func ambiguous(name string, keys []string) error {
	var ids []string
	for _, key := range slices.Sorted(slices.Values(keys)) {
		ids = append(ids, shortKey(key))
	}
	return &api.Error{
		Msg:  fmt.Sprintf("%s matches several containers: %s", name, strings.Join(ids, ", ")),
		Tip:  "use one of these IDs; `weft ps --all` shows their addresses",
		Code: 409,
	}
}

// managedByRuntime is the error for changing more than the rules of a CNI or Podman workload.
func managedByRuntime(name string) error {
	return &api.Error{
		Msg:  name + " is attached by its runtime, so `weft attach` can change only its access rules",
		Tip:  "use --allow or --remove-allow, without addresses or other options",
		Code: 409,
	}
}

// setRules applies req.Allow or req.RemoveAllow to an attachment, whether or not its workload is running.
func (cs *Containers) setRules(ctx context.Context, a *attachment, req Request) (out Changed, err error) {
	if a.isOwn() || a.isReservation() {
		return out, api.BadRequest("set rules on the workloads that it connects to",
			"%s is not a workload, so it cannot have access rules", a.Key)
	}
	var rules Access
	if req.Allow != nil {
		rules = Access{From: AccessFlag, Rules: *req.Allow}
	} else if rules, err = cs.labelRules(ctx, a); err != nil {
		return out, err
	}
	unlock, err := cs.ops.Lock(ctx, a.Key)
	if err != nil {
		return out, err
	}
	defer unlock()
	a = cs.store.get(a.Key)
	if a == nil {
		return out, notAttached(req.Container)
	}
	if err := cs.store.update(a.Key, func(a *attachment) { a.Access = rules }); err != nil {
		return out, err
	}
	cs.o.Log.Info("access rules changed", "container", shortKey(a.Key), "name", a.Name, "removed", req.RemoveAllow)
	out = Changed{a.addresses(), cs.o.Pass(ctx)}
	if refusal := cs.o.Host.Refusal(); refusal.Stale {
		return Changed{}, refusal.Unenforced("the change to the access rules of " + a.displayName())
	}
	if rules.From == AccessLabel {
		out.Warnings = append(out.Warnings,
			fmt.Sprintf("%s now has the rules of its label %s: %.200q", a.displayName(), LabelAllow, rules.Rules))
	}
	return out, nil
}

// labelRules returns the rules that a workload has by its labels alone.
func (cs *Containers) labelRules(ctx context.Context, a *attachment) (Access, error) {
	if !a.isDocker() {
		return Access{}.withLabels(a.Key, a.Workload.Labels), nil
	}
	ctx, cancel := context.WithTimeout(ctx, dockerTimeout)
	defer cancel()
	labels, err := cs.o.Docker.Labels(ctx, a.Key)
	return Access{}.withLabels(a.Key, labels), dockerError(a.displayName(), err)
}

// inheritedWarning tells the user that a new attachment has the rules of an earlier one.
func (a *attachment) inheritedWarning() []string {
	if !a.Access.needsKeeping() {
		return nil
	}
	if a.Access.From != AccessFlag {
		return []string{fmt.Sprintf("%s accepts no mesh connections, because its earlier access rules are gone: "+
			"run `weft attach` with --allow or --remove-allow", a.displayName())}
	}
	return []string{fmt.Sprintf("%s keeps its earlier access rules, %.200q: `weft attach --remove-allow` removes them",
		a.displayName(), a.Access.Rules)}
}

// displayName returns the name to use in messages, which commands accept too.
func (a *attachment) displayName() string { return cmp.Or(a.Name, shortKey(a.Key)) }

func (a *attachment) addresses() (addrs []netip.Addr) {
	for _, p := range a.sorted() {
		addrs = append(addrs, p.Addr())
	}
	return addrs
}
