package explain

import (
	"context"
	"strings"

	"weft/api/doctor"
	"weft/router/access"
	"weft/router/accessrule"
)

// judgeReadiness says why a local target may serve nothing although it accepts connections, as a paused container or an
// import without a server does. The result is zero if no such reason is known.
func (ex *Explainer) judgeReadiness(ctx context.Context, p access.Plan, q query) doctor.Result {
	t := p.Target(q.Target)
	if t == nil {
		return doctor.Result{}
	}

	for _, imp := range ex.opts.Imports() {
		if strings.TrimPrefix(t.Key, "weft:") == imp.Namespace && q.Port == imp.Port && q.Proto == accessrule.TCP {
			return checkImport(ctx, imp)
		}
	}

	// A container that fails its health check may still serve this port, so that is only a note.
	state := ex.opts.Containers.StateOf(ctx, t.Key)
	finding := state.Finding(ex.opts.Containers.NameOf(t.Key))
	finding.OK = finding.OK || state == doctor.StateUnhealthy
	return finding
}

// withReadiness adds the result of judgeReadiness to the outcome of an allowed connection, and replaces its hint.
func (ex explanation) withReadiness(r doctor.Result) doctor.Result {
	if unready := ex.targetAssessment.Unready; unready.Text != "" {
		r.Text += "; but " + ex.targetArg + " " + shorten(unready.Text)
		r.OK, r.Note, r.Try = unready.OK, unready.OK, shorten(unready.Try)
	}
	return r
}
