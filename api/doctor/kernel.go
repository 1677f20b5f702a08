package doctor

// checkKernel reports what the kernel lacks, and a conntrack table that is nearly full. It is silent otherwise.
func checkKernel(f Facts) (out []Result) {
	for _, e := range f.Errors {
		if e.Check == "kernel" {
			out = append(out, e)
		}
	}

	// On a node, the conntrack table is part of the check "node".
	if f.Report.Node == nil {
		out = append(out, f.Conntrack.checkUsage("kernel")...)
	}
	return out
}
