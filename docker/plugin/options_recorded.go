package plugin

import "strings"

// WithOptions returns e with the driver options that Docker has recorded for it.
func (e Endpoint) WithOptions(options map[string]string) (Endpoint, error) {
	err := e.readOptions(options)
	return e, err
}

// Options returns the driver options that set the endpoint's interface name and sysctls.
func (e Endpoint) Options() map[string]string {
	options := map[string]string{}
	if e.Interface != "" {
		options[optionInterface] = e.Interface
	}
	if len(e.Sysctls) > 0 {
		options[optionSysctls] = strings.Join(e.Sysctls, ",")
	}
	return options
}
