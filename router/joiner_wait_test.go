package router

import (
	"testing"
	"time"

	"weft/mesh"
)

// A connection that the network has closed looks like one that a host with another secret has closed, so only a second
// failure counts as a wrong secret.
func TestWrongSecretNeedsTwoFailures(t *testing.T) {
	now := time.Now()
	seen := secretRefusals{}
	try := func(why mesh.DialFailure, next time.Time) mesh.Target {
		x := mesh.Target{Addr: "host1:6783", State: "failed", Reason: why, NextTry: next}
		seen.record(x)
		return x
	}

	if x := try(mesh.Clone, now); seen.isUnconfirmed(x) {
		t.Error("a refusal in so many words is not believed")
	}

	// The same attempt is checked repeatedly.
	for range 3 {
		if x := try(mesh.WrongSecret, now); !seen.isUnconfirmed(x) {
			t.Error("the first connection that ended early is believed")
		}
	}

	if x := try(mesh.WrongSecret, now.Add(time.Second)); seen.isUnconfirmed(x) {
		t.Error("the second one is not")
	}
}

func TestJudgeTargets(t *testing.T) {
	untried := mesh.Target{State: mesh.TargetConnecting}
	established := mesh.Target{State: mesh.TargetEstablished}
	failed := func(reason mesh.DialFailure) mesh.Target {
		return mesh.Target{State: mesh.TargetRetrying, Reason: reason}
	}
	silent, full := failed(mesh.Unreachable), failed(mesh.MeshFull)

	member := mesh.State{Genesis: mesh.Genesis{Range: DefaultRange}}
	listed := mesh.State{Bootstrap: mesh.BootstrapProgress{Hosts: 2}}

	for name, tc := range map[string]struct {
		targets []mesh.Target
		state   mesh.State
		waited  time.Duration
		want    joinOutcome
	}{
		"joined through one target":   {targets: []mesh.Target{established, untried}, state: member, want: stopWaiting},
		"a member whose peer is off":  {targets: []mesh.Target{silent}, state: member, want: stopWaiting},
		"a member is never refused":   {targets: []mesh.Target{failed(mesh.OtherMesh)}, state: member, want: stopWaiting},
		"one target is untried":       {targets: []mesh.Target{silent, untried}, want: keepWaiting},
		"all are in another mesh":     {targets: []mesh.Target{failed(mesh.OtherMesh)}, want: joinRefused},
		"a silent one may accept":     {targets: []mesh.Target{failed(mesh.OtherMesh), silent}, want: stopWaiting},
		"the secret is refused once":  {targets: []mesh.Target{failed(mesh.WrongSecret)}, want: keepWaiting},
		"the mesh is full":            {targets: []mesh.Target{full, silent}, want: joinRefused},
		"listed hosts may be booting": {targets: []mesh.Target{silent}, state: listed, want: keepWaiting},
		"listed hosts stay silent":    {targets: []mesh.Target{silent}, state: listed, waited: rejoinTimeout, want: stopWaiting},
	} {
		t.Run(name, func(t *testing.T) {
			if got := judgeTargets(tc.targets, &tc.state, secretRefusals{}, tc.waited); got != tc.want {
				t.Errorf("verdict = %v, want %v", got, tc.want)
			}
		})
	}
}
