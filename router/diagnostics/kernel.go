package diagnostics

import (
	"errors"
	"strings"

	"weft/api"
	"weft/api/doctor"
	"weft/host"
)

// kernelFindings runs the kernel check. One that cannot run is only a warning.
func kernelFindings(h *host.Host) []doctor.Result {
	err := h.CheckKernel()
	switch {
	case err == nil:
		return nil
	case errors.Is(err, errors.ErrUnsupported):
		return []doctor.Result{{Check: "kernel", Text: err.Error(), Try: strings.Join(api.Hints(err), "; ")}}
	}
	return []doctor.Result{{Check: "kernel", OK: true, Text: "warning: " + err.Error()}}
}
