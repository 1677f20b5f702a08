package mesh

import (
	"time"

	"weft/internal/limit"
	"weft/mesh/oplog"
	"weft/mesh/session"
	"weft/peer"
)

// assemble creates the components of a Mesh and wires them together.
func assemble(s *shared) *Mesh {
	m := &Mesh{shared: s, ready: make(chan struct{})}
	m.stateParts = assembleState(s)
	m.gossipParts = assembleGossip(s, m.stateParts, m.handleDatagram)
	m.sessionParts = assembleSessions(s, m.stateParts, m.gossipParts)
	return m
}

// newSignal returns a channel for wait.Signal, which holds one pending wake-up.
func newSignal() chan struct{} { return make(chan struct{}, 1) }

// stateParts are the components that hold membership and the oplogs.
type stateParts struct {
	disk    *diskQueue
	members *members
	logs    *logs
	outbox  *outbox
	writer  *writer
}

func assembleState(s *shared) (parts stateParts) {
	parts.disk = &diskQueue{shared: s, wake: newSignal(), dirty: make(map[diskKey]dirtyValue)}
	parts.members = &members{
		shared:         s,
		disk:           parts.disk,
		genesis:        s.opts.Genesis,
		genesisLearned: newSignal(),
		checkLiveness:  newSignal(),
		newSecret:      newSignal(),
		hosts:          make(map[peer.ID]*host),
		gossipNodes:    make(map[string]node),
	}

	replica := oplog.New(s.id)
	parts.logs = &logs{
		shared:        s,
		members:       parts.members,
		disk:          parts.disk,
		replica:       replica,
		own:           oplog.NewOwnLog(replica),
		epochRequests: newSignal(),
	}

	// members cannot refer to logs, which depends on it, so it gets the functions that it needs.
	parts.members.addLog = parts.logs.addHostLocked
	parts.members.hasRoom = parts.logs.replica.HasRoom
	parts.members.hasDeparted = parts.logs.replica.HasDeparted

	parts.outbox = &outbox{counters: &s.counters, wake: newSignal()}
	// The writer adds the remaining fields when it opens an epoch.
	initial := Record{
		Identity:  s.opts.Identity.Public(),
		WireGuard: s.opts.Identity.WireGuardPublic(),
		Join:      s.opts.Identity.JoinPublic(),
		BootNonce: s.bootNonce,
		Nickname:  s.opts.Nickname,
	}
	parts.writer = &writer{
		shared:         s,
		members:        parts.members,
		own:            parts.logs.own,
		outbox:         parts.outbox,
		epochRequests:  parts.logs.epochRequests,
		recordRequests: newSignal(),
		rec:            initial, // State shows this unsigned record until the first epoch is opened
	}
	return parts
}

// gossipParts are the components for gossip and failure detection.
type gossipParts struct {
	gossip   *gossip
	liveness *livenessWatch
}

func assembleGossip(s *shared, state stateParts, onDatagram func(datagram)) (parts gossipParts) {
	parts.gossip = &gossip{
		shared:     s,
		members:    state.members,
		writer:     state.writer,
		outbox:     state.outbox,
		onDatagram: onDatagram,
		startedAt:  time.Now(),
		inbox:      make(chan datagram, inboxLen),
		// One member may fill an eighth of the inbox.
		inboxShare:     limit.NewConns(inboxLen, inboxLen/8),
		memberlistRate: newRateLimit(datagramBurst, datagramsPerSecond),
	}

	parts.liveness = &livenessWatch{
		shared:      s,
		members:     state.members,
		logs:        state.logs,
		gossip:      parts.gossip,
		wakeDialler: newSignal(),
	}
	return parts
}

// sessionParts are the components that open or serve sessions.
type sessionParts struct {
	sessions     *sessions
	syncer       *syncer
	joins        *joins
	dialler      *dialler
	calls        *calls
	bootstrapper *bootstrapper
	keyrings     *keyrings
	invitations  *invitations
	server       *server
}

func assembleSessions(s *shared, state stateParts, detector gossipParts) (parts sessionParts) {
	parts.sessions = &sessions{
		shared:         s,
		members:        state.members,
		writer:         state.writer,
		disk:           state.disk,
		conns:          newConnTracker(),
		cloneCheckRate: newRateLimit(cloneCheckBurst, cloneChecksPerSecond),
	}
	parts.syncer = &syncer{
		shared:       s,
		members:      state.members,
		logs:         state.logs,
		disk:         state.disk,
		gossip:       detector.gossip,
		sessions:     parts.sessions,
		schedule:     newSchedule(s.id),
		mismatches:   make(chan rootMismatch, 16),
		nextRepairAt: make(map[peer.ID]time.Time),
	}

	parts.joins = &joins{
		shared:   s,
		members:  state.members,
		sessions: parts.sessions,
		syncer:   parts.syncer,
		gossip:   detector.gossip,
		outbox:   state.outbox,
	}
	parts.dialler = &dialler{
		shared:   s,
		members:  state.members,
		logs:     state.logs,
		schedule: parts.syncer.schedule,
		joins:    parts.joins,
		gossip:   detector.gossip,
		// The failure detector wakes the dialler when it loses a host.
		wake:    detector.liveness.wakeDialler,
		targets: make(map[string]*target),
	}

	parts.calls = &calls{shared: s, members: state.members, sessions: parts.sessions}
	parts.bootstrapper = &bootstrapper{
		shared:        s,
		members:       state.members,
		dialler:       parts.dialler,
		calls:         parts.calls,
		epochRequests: state.logs.epochRequests,
	}
	parts.keyrings = &keyrings{
		shared:         s,
		members:        state.members,
		disk:           state.disk,
		sessions:       parts.sessions,
		syncer:         parts.syncer,
		calls:          parts.calls,
		recordRequests: state.writer.recordRequests,
	}

	// The mesh answers these RPCs itself, and passes all others to Options.Handle.
	parts.calls.builtins = map[string]func(*link, []byte) ([]byte, error){
		callCreator: parts.bootstrapper.serveCreatorCall,
		callKeyring: parts.keyrings.serveKeyringCall,
	}

	parts.invitations = &invitations{shared: s, members: state.members, byID: make(map[session.Invitation]*invitation)}
	parts.server = newServer(s, parts)
	return parts
}
