package report

// Limit is the use of something that a mesh can run out of as its hosts are replaced.
type Limit struct {
	Name string `json:"Name"` // one of the constants below
	Used int    `json:"Used"`
	Max  int    `json:"Max"`
}

// The names of the limits. They are stable.
const (
	LimitBacklog      = "backlog"       // oplog entries that wait for a compaction
	LimitRemovals     = "removals"      // oplog entries for the base, which lists every removed host
	LimitVoterChanges = "voter-changes" // oplog entries for the votes that prove the base
	LimitHosts        = "hosts"         // members, and former ones that are not forgotten
	LimitDecisions    = "decisions"     // Paxos instances
)
