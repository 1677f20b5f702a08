package host

// Close releases the files that h keeps open, for a process that outlives its Host. It changes nothing in the kernel:
// the fast path's programs that are attached keep running.
func (h *Host) Close() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.fastPath.turnOff("not loaded")
	// A late Apply must leave the programs to the next Host.
	h.fastPath.filtersRemoved = true
	h.sysctls.close()
	clear(h.sysctls)
}
