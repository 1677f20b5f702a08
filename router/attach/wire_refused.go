package attach

import (
	"context"
	"errors"
	"fmt"
)

// While the kernel refuses a filter table, package host leaves new interfaces unplugged: see host.Refusal. A caller
// that can take an error gets one. Any other container stays attached but disconnected, and Wire connects it later.

// applyAttached reconciles after a locked container's attachment has changed. If the kernel refuses the rules for its
// new addresses, it restores before, which may be nil, and the rules that were kept for the workload.
func (cs *Containers) applyAttached(
	ctx context.Context, spec Spec, req Request, before *attachment, kept keptRule,
) (warnings []string, err error) {
	a := cs.store.get(spec.Key)
	reconcile := cs.opts.Pass
	// Only a full reconciliation announces a named network.
	if a != nil && a.isWorkload() && !a.Workload.Named {
		reconcile = cs.reconcileLocal
	}

	wasHeld := cs.opts.Host.Refusal().Holds(spec.Key)
	warnings = reconcile(ctx)
	refusal := cs.opts.Host.Refusal()

	gainedAddrs := before == nil || !before.running || (a != nil && len(a.Addrs) > len(before.Addrs))
	switch {
	case a == nil:
	// The container's rules are in the kernel.
	case !refusal.Stale && !refusal.Holds(spec.Key):
		// It was disconnected until now, and the reconciliation has skipped it, because it is locked.
		if wasHeld {
			warnings = append(warnings, cs.rewireWarnings(spec.Key)...)
		}
	// New addresses must not be connected without their rules, so undo the attach.
	case gainedAddrs:
		err = errors.Join(refusal.Undone(spec.displayName()+" was not attached"), cs.undoAttach(spec, before))
		if before == nil {
			err = errors.Join(err, cs.store.restoreRules(a.identity(), kept))
		}
		// The kernel may have refused only this container's rules.
		reconcile(context.WithoutCancel(ctx))
	// A change to the rules stays stored, and applies once the kernel accepts it.
	case a.Access != before.Access || req.Allow != nil:
		err = refusal.Unenforced("the change to the access rules of " + spec.displayName())
	case refusal.Holds(spec.Key):
		err = refusal.Undone(spec.displayName() + " stays disconnected")
	}
	return warnings, err
}

func (cs *Containers) rewireWarnings(key string) []string {
	if err := cs.rewire(key); err != nil {
		return []string{fmt.Sprintf("cannot connect %s yet: %v", cs.NameOf(key), err)}
	}
	return nil
}

// undoAttach restores the attachment of a locked container, which is nil if it had none, and its interface.
func (cs *Containers) undoAttach(spec Spec, before *attachment) (err error) {
	if before != nil {
		err = cs.store.put(before)
	} else {
		err = cs.store.drop(spec.Key)
		before = &attachment{Key: spec.Key, NetNS: spec.NetNS}
	}

	undo := cs.desiredPort(before)
	// The container may have restarted in the meantime.
	undo.NetNS = spec.NetNS
	return errors.Join(err, cs.opts.Host.Detach(undo))
}
