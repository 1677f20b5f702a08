package diagnostics

import (
	"errors"
	"strings"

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
		return []doctor.Result{{Check: "kernel", Text: err.Error(), Try: strings.Join(hint.All(err), "; ")}}
	}
	return []doctor.Result{{Check: "kernel", OK: true, Text: "warning: " + err.Error()}}
}
