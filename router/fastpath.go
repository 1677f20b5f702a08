package router

import (
	"weft/host"
	"weft/router/report"
)

// loadFastPath loads the eBPF flow cache if the options and the kernel allow it. The router works without it.
func (r *Router) loadFastPath() {
	mode := host.FastPathAuto
	if r.o.NoFastPath {
		mode = host.FastPathOff
	} else if r.o.ForceFastPath {
		mode = host.FastPathOn
	}
	r.host.LoadFastPath(mode)
	if s := r.host.FastPath(); !s.Active {
		r.log.Info("the fast path is inactive", "reason", s.Reason)
	}
}

func (r *reporter) fastPathReport() report.FastPath { return report.FastPath(r.host.FastPath()) }
