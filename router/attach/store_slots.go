package attach

import (
	"cmp"
	"slices"
	"strings"
	"time"
)

// The rules of `weft attach --allow` belong to a slot: a Compose service on this host, or else a container's name.
// KeptRulesFile has an entry for the slot beside those of its containers, and that entry outlives them.
//
//	event                                      the slot's rules
//	--allow on one of its containers           are replaced; the other containers keep their own
//	--remove-allow on one, or on the slot      end; likewise
//	a container is created in it, or renamed   pass to that container, if it has the same label weft.allow
//	a container with rules is renamed          are copied to the new name, and stay with the old one
//	all of its containers have another label   end
//
// So a deployment that changes the label, and is then abandoned, ends nothing.

// ruleEntries is the content of KeptRulesFile, by attachment.identity or by slot.
type ruleEntries map[string]keptRule

// replicasIn returns the attachments in a slot, without one-off containers.
func replicasIn(present map[string]*attachment, slot string) (replicas []*attachment) {
	for _, a := range present {
		if a.Access.Compose.Slot == slot && !a.Access.Compose.OneOff {
			replicas = append(replicas, a)
		}
	}
	return replicas
}

// setSlot makes the rules of the container key those of its slot. If they need no keeping, the slot's rules end.
//
// The slot's aliases change with it, or they would bring old rules back. They are its entries under other replica
// numbers, and the unused names that a rename has linked to it, such as db-new and db-old in a deployment of db.
func (all ruleEntries) setSlot(present map[string]*attachment, key string, rules Access) {
	slot := rules.Compose.Slot
	if slot == "" || rules.Compose.OneOff {
		return
	}

	ids := []string{slot}
	for id, r := range all {
		isLinked := r.Key == all[slot].Key && strings.HasPrefix(id, namePrefix)
		if withoutNumber(id) == slot || (isLinked && replicasIn(present, id) == nil) {
			ids = append(ids, id)
		}
	}
	exempt := key
	for _, sibling := range replicasIn(present, slot) {
		exempt += " " + sibling.Key
	}

	for _, id := range ids {
		delete(all, id)
		if rules.needsKeeping() {
			rules.Compose.Slot = id
			all[id] = keptRule{Name: slotName(id), Access: rules, Since: time.Now(), Key: key, Exempt: exempt}
		}
	}
}

// mergeIntoSlot is setSlot for rules that the user has not set just now. Nothing tells which of a service's replicas
// has the rules that are meant for all, so the service gets only what each of them admits.
func (all ruleEntries) mergeIntoSlot(present map[string]*attachment, key string, rules Access) {
	earlier := all[rules.Compose.Slot].Access
	switch {
	// A name has only one container, whose rules count.
	case !strings.HasPrefix(rules.Compose.Slot, composePrefix):
	case earlier.Compose == rules.Compose:
		rules = earlier.narrowedTo(rules)
	case !rules.needsKeeping():
		return
	}
	all.setSlot(present, key, rules)
}

// enterSlot handles a container that is new or renamed, or whose labels have been read for the first time. before
// holds its rules until then.
func (all ruleEntries) enterSlot(present map[string]*attachment, a *attachment, before Access) {
	slot := a.Access.Compose.Slot
	r := all[slot]
	// An upgrade must not change the rules of a container that an earlier release has attached without a slot.
	isUpgraded := before.Compose.Slot == "" && (before.From == AccessOpen || before.From == AccessLabel)

	switch {
	case a.Access.overridesLabel(), isUpgraded, a.Access.From == AccessLost && r.Key == "":
		// The same key links a former name to this one.
		all.mergeIntoSlot(present, cmp.Or(all[before.Compose.Slot].Key, a.Key), a.Access)
	case r.passesTo(a):
		a.Access = a.Access.inheritFrom(r.Access)
	}
}

// passesTo reports whether a slot's rules apply to a container that enters it.
func (r keptRule) passesTo(a *attachment) bool {
	return r.Access.Compose.Label == a.Access.Compose.Label && !slices.Contains(strings.Fields(r.Exempt), a.Key)
}

// endRelabeled ends the rules of each slot whose containers all have another label, which is the user's later word.
func (all ruleEntries) endRelabeled(present map[string]*attachment) {
	hasLabel := map[string]bool{} // by slot
	count := func(c ComposeReplica) {
		if r, ok := all[c.Slot]; ok && !c.OneOff {
			hasLabel[c.Slot] = hasLabel[c.Slot] || c.Label == r.Access.Compose.Label
		}
	}
	for _, a := range present {
		count(a.Access.Compose)
	}
	// A Docker container that has an entry exists, even if it is detached, or a restored state file lacks it.
	for id, r := range all {
		if runtimeOf(id) == RuntimeDocker {
			count(r.Access.Compose)
		}
	}

	for slot, stays := range hasLabel {
		if !stays {
			all.setSlot(present, "", Access{Compose: ComposeReplica{Slot: slot}})
		}
	}
}

// completeSlots runs at startup. It merges the entries that release 0.17.0 has written for each replica, and adds the
// slots that the file lacks. It modifies the attachments.
func (k *keptRules) completeSlots(present map[string]*attachment) {
	all := ruleEntries{}
	var numbered []keptRule
	for id, r := range k.byID {
		all[id] = r
		isSlot := id == r.Access.Compose.Slot
		r.Access.Compose.Slot = withoutNumber(r.Access.Compose.Slot)
		if !isSlot {
			all[id] = r
		} else if k.byID[withoutNumber(id)].Exempt == "" {
			numbered = append(numbered, r)
		}
	}
	for _, a := range present {
		a.Access.Compose.Slot = withoutNumber(a.Access.Compose.Slot)
	}

	// The oldest comes first, because an entry with another label replaces those before it.
	slices.SortFunc(numbered, func(x, y keptRule) int { return x.Since.Compare(y.Since) })
	merged := map[string]ComposeReplica{} // by slot
	for _, r := range numbered {
		// The log keeps the only copy of what is dropped.
		k.log.Info("merging a replica's access rules into its service's", "container", r.Name, "rules", r.Access.Rules)
		all.mergeIntoSlot(present, r.Key, r.Access)
		merged[r.Access.Compose.Slot] = r.Access.Compose
	}

	for _, a := range present {
		was := a.Access.Compose
		// A Docker container gets its name's slot when it is inspected, but Podman's labels are known already.
		if a.runtime() == RuntimePodman && was.Slot == "" {
			a.Access = a.Access.withName(a.Key, a.Name, a.Workload.Labels)
			if a.Access.needsKeeping() {
				k.setEntry(all, a, a.Access)
			}
		}
		// A replica that has only its label counts too: the entry may be from a container that it has replaced.
		if merged[was.Slot] == was || a.Access.Compose != was || k.fileLacks(a) {
			all.mergeIntoSlot(present, a.Key, a.Access)
		}
	}
	all.endRelabeled(present)

	// If the file cannot be written now, the next change writes it, or the next router repeats this.
	if err := k.replaceEntries(all); err != nil {
		k.byID = all
	}
}

// endSlot ends the rules of the slot with that slotName, and those of its detached containers.
func (s *store) endSlot(name string) (found bool, err error) {
	err = s.withErr(func(tx *storeTx) error {
		return tx.keptRules.editEntries(func(all ruleEntries) {
			for id, r := range all {
				slot := r.Access.Compose.Slot
				if slotName(slot) == name && slot != "" && (id == slot || tx.attached[r.Key] == nil) {
					delete(all, id)
					found = true
				}
			}
		})
	})
	return found, err
}
