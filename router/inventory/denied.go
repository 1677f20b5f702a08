package inventory

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"weft/api"
	"weft/api/report"
)

// deniedRow is one part of a host's report.Denied. The first row of an answer has Clock, Full and Problem.
type deniedRow struct {
	Clock   time.Time `json:"clock,omitzero"`   // the host's current time
	Full    bool      `json:"full,omitzero"`    // report.Denied.Incomplete
	Problem string    `json:"problem,omitzero"` // why the host cannot read its denials

	Audit *report.Audit `json:"audit,omitzero"`
	// Label is the audit's label, split at its commas. In one piece, it could exceed the limit of a string.
	Label []string `json:"label,omitzero"`

	Denial *report.Denial `json:"denial,omitzero"`
}

// getDenied handles GET /denied.
func (s *Service) getDenied(ctx context.Context, q *api.Request) (any, error) {
	denied, err := s.listDenied(ctx, ScopeOf(q))
	switch {
	case err != nil:
		return nil, err
	case q.WantsJSON():
		return denied, nil
	}
	return report.RenderDenied(denied, time.Now()), nil
}

// ownDenied puts the denials last, so that a flood costs only the oldest of them.
func (s *Service) ownDenied(context.Context, noArgs) []deniedRow {
	denied, err := s.sources.Denied()
	if err != nil {
		return []deniedRow{{Problem: err.Error()}}
	}

	rows := []deniedRow{{Clock: time.Now(), Full: denied.Incomplete}}
	for _, audit := range denied.Audits {
		rows = append(rows, deniedRow{Audit: &audit, Label: strings.Split(audit.Label, ",")})
		audit.Label = ""
	}
	for _, denial := range denied.Connections {
		rows = append(rows, deniedRow{Denial: &denial})
	}
	return rows
}

// listDenied merges the hosts' denials, with times by this host's clock. The error says that this host's are missing.
func (s *Service) listDenied(ctx context.Context, scope Scope) (_ report.Denied, err error) {
	answers, gaps := ask(ctx, s.denied, scope, noArgs{})
	all := report.Denied{Connections: []report.Denial{}, Gaps: gaps}
	for _, a := range answers {
		for _, row := range a.Rows {
			all.Incomplete = all.Incomplete || row.Full
			switch {
			case row.Problem != "" && a.Self:
				err = errors.New(row.Problem)
			case row.Problem != "":
				gap := report.Gap{HostID: a.HostID.String(), Host: a.Host, Reason: report.GapNoAnswer}
				all.Gaps = all.Gaps.Union(report.Gaps{gap})
			case row.Audit != nil:
				audit := *row.Audit
				audit.Host, audit.HostID, audit.Label = a.Host, a.HostID.String(), strings.Join(row.Label, ",")
				audit.Since, audit.Clients = a.OwnTime(audit.Since, a.Rows[0].Clock), slices.Clone(audit.Clients)
				for i, client := range audit.Clients {
					audit.Clients[i].Last = a.OwnTime(client.Last, a.Rows[0].Clock)
				}
				all.Audits = append(all.Audits, audit)
			case row.Denial != nil:
				denial := *row.Denial
				denial.Host, denial.HostID = a.Host, a.HostID.String()
				denial.Last = a.OwnTime(denial.Last, a.Rows[0].Clock)
				all.Connections = append(all.Connections, denial)
			}
		}
	}
	slices.SortStableFunc(all.Connections, report.Denial.Compare)
	return all, err
}
