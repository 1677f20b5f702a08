package report

// FastPath describes the eBPF flow cache for container traffic.
type FastPath struct {
	Active bool   `json:"Active"`
	Reason string `json:"Reason,omitempty"` // why it is inactive or, if it is active, why some interfaces lack it
}

// String returns the state as `weft status` prints it, or "" if it is unknown.
func (f FastPath) String() string {
	switch {
	case f.Active && f.Reason != "":
		return "partly active: " + f.Reason
	case f.Active:
		return "active"
	case f.Reason != "":
		return "inactive: " + f.Reason
	}
	return ""
}
