package doctor

// checkKernel reports what the kernel lacks, and a conntrack table that is nearly full. It is silent otherwise.
func checkKernel(f Facts) []Result {
	out := f.errorsOf("kernel")

	// On a node, the conntrack table is part of the check "node".
	if f.Report.Node == nil {
		out = append(out, f.Conntrack.checkUsage("kernel")...)
	}
	return out
}
