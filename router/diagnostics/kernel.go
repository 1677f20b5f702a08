package diagnostics

import (
	"errors"

	"weft/api/doctor"
	"weft/host"
	"weft/internal/hint"
)

// kernelFindings runs the kernel check. One that cannot run is only a warning.
func kernelFindings(h *host.Host) []doctor.Result {
	err := h.CheckKernel()
	switch {
	case err == nil:
		return nil
	case errors.Is(err, errors.ErrUnsupported):
		return []doctor.Result{doctor.Bad("kernel", err.Error(), hint.Line(err))}
	}
	return []doctor.Result{doctor.Good("kernel", "warning: "+err.Error())}
}
