package attach

import (
	"cmp"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"weft/api/workload"
)

// rulesScript plays the lives of containers on one host. Its steps are separated by semicolons or line breaks:
//
//	run ID PLACE [LABEL]    a container starts; LABEL is its weft.allow, and "-" is an empty one
//	old ID PLACE [LABEL]    likewise under release 0.17.0, which "upgrade" ends
//	late ID PLACE [LABEL]   likewise, but Docker provides the labels only after the start
//	allow ID RULES          weft attach --allow
//	end ID                  weft attach --remove-allow, on a container or on a slot's name
//	entry SLOT RULES [LABEL]  release 0.17.0 has left rules under a replica number
//	has ID RULES            it must have these rules, or be "open", "closed" or "reset"
//	waiting [NAME RULES]…   `weft containers` must list exactly these
//
// PLACE is a container's name, or PROJECT/SERVICE/NUMBER with the number "run" for a one-off container. An ID that
// starts with p is Podman's, and one that starts with k is a pod or an allocation. The other steps are in play.
type rulesScript struct {
	*realHost
	specs  map[string]Spec // of the containers that exist, by ID
	addrs  int             // how many have been used
	legacy ruleEntries     // what release 0.17.0 has stored; nil under this release

	oldAttachments []*attachment // what release 0.17.0 has attached
}

func scriptKey(id string) string {
	switch id[0] {
	case 'p':
		return "podman:" + id + ":eth0"
	case 'k':
		return "cni:" + id + ":eth0"
	}
	return dockerID(id)
}

func scriptSpec(id, place string, label []string) Spec {
	spec := Spec{Key: scriptKey(id), Name: strings.ReplaceAll(place, "/", "-"), Labels: map[string]string{}}
	if parts := strings.Split(place, "/"); len(parts) == 3 {
		spec.Labels[labelComposeProject], spec.Labels[labelComposeService] = parts[0], parts[1]
		if parts[2] == "run" {
			spec.Labels[labelComposeOneOff] = "True"
		} else {
			spec.Labels["com.docker.compose.container-number"] = parts[2]
		}
	}
	for _, rules := range label {
		spec.Labels[workload.LabelAllow] = strings.TrimPrefix(rules, "-")
	}
	return spec
}

// attachmentOf returns a container's attachment after an inspection, or a call by its runtime.
func (s *rulesScript) attachmentOf(spec Spec) *attachment {
	s.addrs++
	a := withAddr(s.addrs, *cloneOrNew(s.store.get(spec.Key), spec.Key))
	a.Name = spec.Name
	a.applySpec(spec, domain)
	return a
}

// inReplicaSlot returns rules as release 0.17.0 stores them.
func inReplicaSlot(rules Access, place string) Access {
	rules.Compose.Slot = composePrefix + place
	if !strings.Contains(place, "/") {
		rules.Compose = ComposeReplica{}
	}
	return rules
}

func (s *rulesScript) writeLegacy(id, key string, rules Access) {
	s.legacy[id] = keptRule{Name: id, Access: rules, Key: key, Since: time.Unix(int64(len(s.legacy)), 0)}
}

func (s *rulesScript) must(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

func (s *rulesScript) inspectAll() {
	for _, spec := range s.specs {
		if spec.Runtime() == RuntimeDocker {
			s.stored(s.attachmentOf(spec))
		}
	}
}

func (s *rulesScript) play(step string) {
	words := strings.Fields(step)
	id, args := "", []string(nil)
	if len(words) > 1 {
		id, args = words[1], words[2:]
	}
	spec, exists := s.specs[id]
	path := filepath.Join(s.stateDir, KeptRulesFile)

	switch words[0] {
	case "late":
		s.stored(withAddr(200, attachment{Key: scriptKey(id), Access: Access{From: AccessUnread}}))
		fallthrough
	case "run":
		s.specs[id] = scriptSpec(id, args[0], args[1:])
		s.stored(s.attachmentOf(s.specs[id]))
	case "detach": // also a stop by Podman
		s.must(s.store.drop(spec.Key))
	case "start":
		s.stored(s.attachmentOf(spec))
	case "rename":
		spec.Name = args[0]
		s.specs[id] = spec
		s.stored(s.attachmentOf(spec))
	case "rm":
		delete(s.specs, id)
		s.must(s.handleRemoval(spec.Key))
	case "allow":
		if s.legacy == nil {
			s.setsRules(spec.Key, Access{From: AccessFlag, Rules: args[0]})
			break
		}
		a := s.oldAttachment(spec.Key)
		a.Access.From, a.Access.Rules = AccessFlag, args[0]
		s.writeLegacy(a.identity(), a.Key, a.Access)
		if slot := a.Access.Compose.Slot; slot != "" {
			s.writeLegacy(slot, a.Key, a.Access)
		}
	case "end":
		if exists && s.store.get(spec.Key) != nil {
			s.engine.labels, s.engine.name, id = spec.Labels, spec.Name, spec.Key
			s.engine.set("", spec.Key, 0)
		}
		s.setsRules(id, Access{})
	case "restart":
		s.reload(func() {})
		s.inspectAll()
	case "lose-state":
		s.reload(s.loseState)
		// The kernel knows only the keys.
		for _, spec := range s.specs {
			s.addrs++
			s.stored(withAddr(s.addrs, attachment{Key: spec.Key}))
		}
		s.inspectAll()
	case "lose-rules":
		s.reload(func() { s.must(os.Remove(path)) })
	case "reset":
		s.store.discardRules(s.store.all())
		s.reload(s.loseState)
		s.inspectAll()
	case "old":
		s.specs[id] = scriptSpec(id, args[0], args[1:])
		a := s.attachmentOf(s.specs[id])
		a.Access = inReplicaSlot(a.Access, args[0])
		s.oldAttachments = append(s.oldAttachments, a)
	case "entry":
		rules := s.attachmentOf(scriptSpec("gone", id, args[1:])).Access
		rules.From, rules.Rules = AccessFlag, args[0]
		s.writeLegacy(composePrefix+id, "gone", inReplicaSlot(rules, id))
	case "upgrade":
		s.must(s.store.withErr(func(tx *storeTx) error { return tx.commit(s.oldAttachments) }))
		b, err := json.Marshal(s.legacy)
		s.must(err)
		s.reload(func() { s.must(os.WriteFile(path, b, 0o600)) })
		s.legacy = nil
		s.inspectAll()
	case "has":
		rules := s.store.get(spec.Key).Access
		got := cmp.Or(rules.Rules, "closed")
		if !rules.Restricted() {
			got = "open"
		} else if rules.From == AccessReset {
			got = "reset"
		}
		if got != args[0] {
			s.t.Fatalf("%s: got %s", step, got)
		}
	case "waiting":
		_, listed, _ := strings.Cut(s.DescribeWaitingRules(), "\n")
		if got := strings.Fields(listed); fmt.Sprint(got) != fmt.Sprint(words[1:]) {
			s.t.Fatalf("%s: got %s", step, got)
		}
	default:
		s.t.Fatalf("unknown step %q", step)
	}
}

// oldAttachment returns what release 0.17.0 has stored for a container.
func (s *rulesScript) oldAttachment(key string) *attachment {
	return s.oldAttachments[slices.IndexFunc(s.oldAttachments, func(a *attachment) bool { return a.Key == key })]
}

func playRules(t *testing.T, scripts map[string]string) {
	for name, script := range scripts {
		t.Run(name, func(t *testing.T) {
			s := &rulesScript{realHost: newRealHost(t), specs: map[string]Spec{}}
			if strings.Contains(script, "upgrade") {
				s.legacy = ruleEntries{}
			}
			for step := range strings.FieldsFuncSeq(script, func(r rune) bool { return r == ';' || r == '\n' }) {
				s.play(strings.TrimSpace(step))
			}
		})
	}
}

func TestSuccessorInheritsRules(t *testing.T) {
	const service, named = "run c1 shop/db/1; allow c1 api; ", "run c1 db; allow c1 api; "
	playRules(t, map[string]string{
		"recreate, or down and up": service + "rm c1; waiting compose:shop/db api; run c2 shop/db/1; has c2 api; waiting",
		"deployments": service + `run c2 shop/db/2; rm c1; has c2 api; run c3 shop/db/3; rm c2; has c3 api
			rm c3; run c4 shop/db/1; has c4 api`,
		"the same label":    "run c1 shop/db/1 *; allow c1 api; rm c1; run c2 shop/db/1 *; has c2 api",
		"late labels":       service + "rm c1; late c2 shop/db/2; has c2 api",
		"another project":   service + "run c2 blog/db/1; has c2 open; end c2; run c3 shop/db/2; has c3 api",
		"another service":   service + "run c2 shop/web/1; has c2 open; run c3 db; has c3 open",
		"a renamed replica": service + "rename c1 x; rm c1; run c2 x; has c2 open; run c3 shop/db/1; has c3 api",
		"one-off containers": service + `run c2 shop/db/run; has c2 api; allow c2 *; run c3 shop/db/run; end c3
			has c3 open; rm c1; run c4 shop/db/run web; has c4 web; run c5 shop/db/1; has c5 api`,
		"siblings keep their own": `run c1 shop/db/1 web; run c2 shop/db/2 web; allow c1 web,api; has c2 web
			restart; has c2 web; lose-state; has c2 web; detach c2; start c2; has c2 web
			run c3 shop/db/3 web; has c3 web,api`,
		"the latest command counts": service + `run c2 shop/db/2; allow c2 web; detach c1; start c1; restart; has c1 api
			run c3 shop/db/3; has c3 web; allow c1 api; run c4 shop/db/4; has c4 api`,
		"an abandoned deployment": service + `run c2 shop/db/2 *; has c2 *; rm c2; run c3 shop/db/2; has c3 api`,
		"an old replica restarts": `run c1 shop/db/1 a; run c2 shop/db/2 *; allow c2 api; detach c1; start c1
			run c3 shop/db/3 *; has c3 api`,

		"rm and run, or --rm":  named + "rm c1; waiting db api; run c2 db; has c2 api; run c3 web; has c3 open",
		"a late removal":       named + "restart; run c2 db; has c2 api; rm c1; rm c2; run c3 db; has c3 api",
		"a new name":           named + "rename c1 pg; has c1 api; rm c1; run c2 pg; has c2 api",
		"renamed to make room": named + "rename c1 db-old; run c2 db; has c2 api; has c1 api",
		"renamed into place":   named + "run c2 db-new; has c2 open; rm c1; rename c2 db; has c2 api",
		"an old name ends alone": named + `rename c1 db-old; rm c1; waiting db api db-old api; end db-old
			waiting db api`,
		"a renamed container is independent": named + `rename c1 archive; run c2 db; end c2; rm c1; run c3 archive
			has c3 api`,

		"Podman":               "run p1 db; allow p1 api; rm p1; waiting podman:db api; run p2 db; has p2 api",
		"Podman beside Docker": named + "run p1 db; has p1 open",
		"pods and allocations": "run k1 db; allow k1 api; rm k1; waiting; run k2 db; has k2 open",

		"a lost state file":  service + "run c2 db; allow c2 web; rm c1; lose-state; rm c2; run c3 shop/db/2; has c3 api; run c4 db; has c4 web",
		"a lost rules file":  service + "run c2 db; allow c2 web; lose-rules; rm c1; rm c2; run c3 shop/db/2; has c3 api; run c4 db; has c4 web",
		"a reset":            service + "run c2 shop/db/2; rm c1; reset; rm c2; run c3 shop/db/3; has c3 reset",
		"a reset, by name":   named + "reset; rm c1; waiting db (closed); run c2 db; has c2 reset",
		"a reset while down": service + "rm c1; reset; waiting",
	})
}

func TestEndedRulesNeverReturn(t *testing.T) {
	const service, named = "run c1 shop/db/1 api; allow c1 api,intern; ", "run c1 db api; allow c1 api,intern; "
	playRules(t, map[string]string{
		"on the successor": service + "run c2 shop/db/2 api; rm c1; end c2; rm c2; run c3 shop/db/1 api; has c3 api",
		"beside a sibling": service + `run c2 shop/db/2 api; end c2; has c1 api,intern; restart; lose-state; detach c1
			start c1; rm c1; waiting; run c3 shop/db/1 api; has c3 api`,
		"on a sibling without them": `run c1 shop/db/1 api; run c2 shop/db/2 api; allow c1 api,intern; end c2
			run c3 shop/db/3 api; has c3 api`,
		"narrowed on the successor": service + `run c2 shop/db/2 api; allow c2 api:80; rm c1; rm c2
			run c3 shop/db/1 api; has c3 api:80`,
		"while the service is down": service + "rm c1; end compose:shop/db; waiting; run c2 shop/db/1 api; has c2 api",
		"a changed label":           service + "rm c1; run c2 shop/db/1 web; has c2 web; rm c2; run c3 shop/db/1 api; has c3 api",
		"a deployed label":          service + "run c2 shop/db/2 web; rm c1; rm c2; run c3 shop/db/1 api; has c3 api",
		"a removed label":           service + "rm c1; run c2 shop/db/1; has c2 open; waiting",
		"an empty label":            "run c1 shop/db/1; allow c1 api; rm c1; run c2 shop/db/1 -; has c2 closed",

		"by name":                  named + "end c1; rm c1; run c2 db api; has c2 api",
		"by name, after a removal": named + "rm c1; end db; run c2 db api; has c2 api",
		"by name, a changed label": named + "rm c1; run c2 db web; rm c2; run c3 db api; has c3 api",
		"a former name":            named + "rename c1 pg; end c1; waiting; run c2 db api; has c2 api",
		"the name of the predecessor": named + `rename c1 db-old; run c2 db api; rm c1; end c2; rename c2 db-old
			has c2 api`,
		"a former name, narrowed": named + "rename c1 pg; allow c1 api:80; run c2 db api; has c2 api:80",
		"Podman":                  "run p1 db api; allow p1 *; end p1; rm p1; run p2 db api; has p2 api",
		"Podman, a changed label": "run p1 db api; allow p1 *; rm p1; run p2 db web; rm p2; run p3 db api; has p3 api",
		"Podman, stopped":         "run p1 db api; allow p1 *; detach p1; end podman:db; start p1; has p1 api",
	})
}

func TestUpgradeWidensNoRules(t *testing.T) {
	playRules(t, map[string]string{
		"one replica": "old c1 shop/db/7; allow c1 api; upgrade; has c1 api; waiting; run c2 shop/db/8; has c2 api",
		"down":        "entry shop/db/2 api; upgrade; waiting compose:shop/db api; run c1 shop/db/1; has c1 api",
		"differing replicas": `old c1 shop/db/1; old c2 shop/db/2; allow c1 api,ci; allow c2 api,web; upgrade; restart
			has c1 api,ci; has c2 api,web; waiting compose:shop/db api; run c3 shop/db/3; has c3 api`,
		"nothing in common": "entry shop/db/1 api; entry shop/db/2 web; upgrade; run c1 shop/db/1; has c1 closed",
		"every source":      "entry shop/db/1 *; entry shop/db/2 web; entry shop/db/3 *; upgrade; run c1 shop/db/1; has c1 web",
		"an open sibling": `old c1 shop/db/1; old c2 shop/db/2; allow c1 api; upgrade; has c2 open; lose-state; has c2 open
			run c3 shop/db/3; has c3 api`,
		"ended by a deployment": `entry shop/db/1 api,intern api; old c2 shop/db/2 api; upgrade; has c2 api; rm c2; restart
			run c3 shop/db/1 api; has c3 api`,
		"an earlier label": "entry shop/db/2 web a; entry shop/db/1 api b; upgrade; run c1 shop/db/1 b; has c1 api",
		"a later label":    "entry shop/db/1 * a; old c2 shop/db/2 b; upgrade; waiting",
		"two projects":     "entry shop/db/1 api; entry blog/db/1 web; upgrade; waiting compose:blog/db web compose:shop/db api",
		"set afterwards": `entry shop/db/1 api; entry shop/db/2 web; upgrade; run c1 shop/db/1; run c2 shop/db/2; allow c1 ci
			restart; run c3 shop/db/2; has c3 ci`,
		"ended afterwards": `old c1 shop/db/1; old c2 shop/db/2; allow c1 api; allow c2 api; upgrade; end c1; restart
			run c3 shop/db/2; has c3 open`,
		"by name": "old c1 db *; allow c1 api; upgrade; rm c1; run c2 db *; has c2 api",
		"Podman":  "old p1 db *; allow p1 api; upgrade; rm p1; run p2 db *; has p2 api",
	})
}

func TestKeptRulesLimit(t *testing.T) {
	k := joined(t).store.txData.keptRules
	inSlot := func(name string) Access { return onlyAPI.withName("podman:", name, nil) }
	k.byID = ruleEntries{}
	for i := range maxKeptRules {
		rules := inSlot(fmt.Sprint(i))
		k.byID[rules.Compose.Slot] = keptRule{Access: rules, Since: time.Unix(int64(i), 0)}
	}
	present := map[string]*attachment{}
	for _, name := range []string{"stays", "stops"} {
		a := withAddr(1, attachment{Key: "podman:" + name + ":eth0", Access: inSlot(name)})
		present[a.Key] = a
		k.byID[a.identity()], k.byID[a.Access.Compose.Slot] = keptRule{Access: a.Access}, keptRule{Access: a.Access}
	}

	if err := k.inheritAndSave(present, []*attachment{{Key: "podman:stops:eth0"}}); err != nil {
		t.Fatal(err)
	}
	for id, want := range map[string]bool{
		"podman:stays": true, "name:podman:stays": true, "name:podman:stops": true, "name:podman:1": true,
		"podman:stops":  false, // a copy of its slot's
		"name:podman:0": false, // the oldest
	} {
		if _, got := k.byID[id]; got != want {
			t.Errorf("the entry %s is kept = %t, want %t", id, got, want)
		}
	}
}
