package router

import (
	"errors"

	"weft/host"
)

// checkKernel returns an error if the kernel cannot hold weft's firewall. A check that cannot run is only a warning,
// and so is any result while the rules of an earlier router are in place.
func (r *Router) checkKernel() error {
	err := r.host.CheckKernel()
	if errors.Is(err, errors.ErrUnsupported) && host.LacksRules() {
		return errors.Join(err, r.host.Lower()) // an earlier release may have left the links up without a firewall
	}
	if err != nil {
		r.log.Warn("continuing although the kernel check has failed", "err", err)
		r.launch.kernelErr = err
	}
	return nil
}

// limitations returns what status says about the features that this host lacks.
func (o Options) limitations() string {
	if o.noRewrites {
		return "the kernel forbids rewriting packets in this container: WireGuard clients get no DNS, some " +
			"connections time out instead of failing, and Docker Swarm cannot run here"
	}
	return ""
}
