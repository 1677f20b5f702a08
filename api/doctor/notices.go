package doctor

import (
	"cmp"

	"weft/api/report"
)

// noticeResults returns the notices that the table of problems assigns to a check, except for the symptoms of what
// other checks report.
func (f Facts) noticeResults(check string) (out []Result) {
	causes := f.reportedCauses()
	for _, n := range f.Report.Router.NoticeDetails {
		problem := report.ProblemOf(n)
		isShown := cmp.Or(problem.Check, "mesh") == check && problem.Severity != report.Omitted
		if !isShown || report.IsSymptom(n, causes...) {
			continue
		}

		result := Bad(check, n.Message, n.Hint)
		result.OK = problem.Severity != report.Failure || f.needsNoAction(n)
		result.Note = problem.Severity == report.Note
		out = append(out, result)
	}
	return out
}

// reportedCauses returns the causes that the checks of the links and the disk report.
func (f Facts) reportedCauses() (causes []report.Cause) {
	if f.hasDeadHosts() {
		causes = append(causes, report.DeadHosts)
	}
	for _, id := range f.OneWay {
		causes = append(causes, report.OneWayPath(id))
	}
	if f.Disk.Error != "" {
		causes = append(causes, report.FailingDisk)
	}
	return causes
}
