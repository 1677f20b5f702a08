package doctor

// kernel reports what the kernel lacks. It is silent otherwise.
func kernel(f Facts) (out []Result) {
	for _, e := range f.Errors {
		if e.Check == "kernel" {
			out = append(out, e)
		}
	}
	return out
}
