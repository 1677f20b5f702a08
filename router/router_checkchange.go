package router

import (
	"slices"

	"weft/router/subnetroutes"
)

// CheckChange returns an error if the settings of next would misroute traffic that the present ones do not. It is for a
// change that the operator has just typed: a launch must succeed with whatever has been saved. With sameLAN, the
// operator vouches for accepted routes that overlap this host's LAN. Call it after Ready.
func (r *Router) CheckChange(next Options, sameLAN bool) error {
	exits, err := subnetroutes.ParseAcceptExit(next.AcceptExit)
	if err != nil {
		return err
	}
	added := slices.DeleteFunc(exits, func(name string) bool { return slices.Contains(r.routes.AcceptedExits(), name) })
	for _, network := range r.containers.DockerDriver().ExternalNetworks() {
		if err := r.routes.CheckBypass(added, network); err != nil {
			return err
		}
	}

	accept, err := subnetroutes.ParseAccept(next.AcceptRoutes)
	if err != nil || sameLAN {
		return err
	}
	return r.routes.CheckAccept(accept)
}
