package router

import (
	"errors"
	"fmt"
	"syscall"

	"weft/api"
	"weft/router/names/port53"
)

// decidePort53 decides, for the life of this router, whether its DNS server binds port 53.
func (r *Router) decidePort53() {
	r.port53 = port53.Decide(port53.Options{
		Mode:     r.opts.Port53,
		StateDir: r.opts.StateDir,
		Node:     r.opts.Node,
		NoDNS:    r.opts.NoDNS,
		Explicit: len(r.opts.DNSListen) > 0,

		Inherited: r.dnsSockets.Inherited(),
	})

	if r.port53.Reason != "" {
		r.log.Info("leaving port 53 to other DNS servers", "reason", r.port53.Reason)
	}
	if err := r.port53.Problem(); err != nil {
		r.log.Error("cannot fully apply --port-53", "err", err)
	}
}

// port53Summary returns what the launch should print about port 53.
func (s *shared) port53Summary() (lines []string) {
	if s.port53.Reason != "" {
		lines = append(lines, "weft leaves port 53 to other DNS servers, because "+s.port53.Reason)
	} else if len(s.opts.DNSListen) == 0 && errors.Is(s.launch.dnsErr, syscall.EADDRINUSE) {
		lines = append(lines, fmt.Sprintf("warning: %v; weft takes the port as soon as it is free, unless you run `%s`",
			s.launch.dnsErr, port53.LeaveCommand))
	}
	if err := s.port53.Problem(); err != nil {
		lines = append(lines, "warning: "+api.Describe(err))
	}
	return lines
}
