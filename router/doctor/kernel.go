package doctor

// kernel reports what the kernel lacks, and a conntrack table that is nearly full. It is silent otherwise.
func kernel(f Facts) (out []Result) {
	for _, e := range f.Errors {
		if e.Check == "kernel" {
			out = append(out, e)
		}
	}
	if f.Report.Node == nil { // on a node, the table is part of the check "node"
		out = append(out, f.Conntrack.findings("kernel")...)
	}
	return out
}
