package netavark

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"weft/api"
	"weft/api/workload"
)

// listLabels are the labels whose value is a list. Podman splits a container's network options at commas, so a plus
// sign separates the items there.
var listLabels = []string{workload.LabelAllow, workload.LabelBalance, workload.LabelService}

// orIgnoreLabels ends the hints about labels that cannot be read.
const orIgnoreLabels = "; or add --opt " + optionReadLabels + "=false when you create the network, " +
	"which opens all its containers that rely on their own label weft.allow"

// publishWarning is for a container with -p and no other network. Any weft network may get an exit node later, so the
// warning covers both cases.
const publishWarning = "a weft network does not publish ports. If the container uses an exit node, which a bridge " +
	"would bypass, use `weft expose --publish` instead of -p. Otherwise add --network podman, whose containers then " +
	"reach this one regardless of access rules"

// buildRequest builds the router's request. Labels come from the network's options, the container's labels and its own
// options for this network, in ascending order of precedence.
func (p Plugin) buildRequest(
	ctx context.Context, e endpoint, netNS string,
) (req workload.Request, warn []string, _ error) {
	req = workload.Request{
		Network:  e.Network.Name,
		NetNS:    netNS,
		Name:     e.Name,
		Aliases:  e.Options.Aliases,
		IPs:      e.Options.IPs,
		MAC:      e.Options.MAC,
		Internal: e.Network.Internal,
	}
	for _, s := range e.Network.Subnets {
		req.Subnets = append(req.Subnets, s.Subnet)
	}

	named, err := e.Network.boolOption(optionNamed, false)
	if err != nil {
		return req, nil, err
	}
	// On Docker hosts too, the name weft means the default subnet.
	req.Named = named && e.Network.Name != "weft"

	optionOverrides, err := optionLabels(e.Options.Driver)
	if err != nil {
		return req, nil, err
	}
	container, err := p.describeContainer(ctx, e)
	if err != nil {
		return req, nil, err
	}

	req.AddLabels(e.Network.Options)
	if container != nil {
		req.AddLabels(container.Labels)
		req.Ports = container.exposedPorts()
		// With a second network, such as Podman's bridge, the ports may well be published there.
		if len(e.Ports) > 0 && len(container.Networks) == 1 {
			warn = []string{publishWarning}
		}
	}
	req.AddLabels(optionOverrides)

	// The router knows whether the container has access rules, which these ports would bypass.
	if ports := publicPorts(e.Ports); ports != nil && warn == nil {
		if req.Labels == nil {
			req.Labels = map[string]string{}
		}
		req.Labels[workload.PublishedPorts] = strings.Join(ports, " ")
	}
	return req, warn, nil
}

// publicPorts returns up to workload.MaxPorts of the container's ports that are published elsewhere than on loopback.
func publicPorts(mappings []portMapping) (ports []string) {
	for _, m := range mappings {
		if addr, _ := netip.ParseAddr(m.HostIP); addr.IsLoopback() {
			continue
		}
		for i := range min(max(m.Range, 1), workload.MaxPorts) {
			for proto := range strings.SplitSeq(m.Protocols, ",") {
				ports = append(ports, fmt.Sprint(m.Port+i, "/", cmp.Or(proto, "tcp")))
			}
		}
	}
	return ports[:min(len(ports), workload.MaxPorts)]
}

// describeContainer asks Podman for the container's labels and ports. It returns nil if they are not available or not
// wanted. A failure refuses the container, which may have access rules among its labels.
func (p Plugin) describeContainer(ctx context.Context, e endpoint) (*Container, error) {
	if read, err := e.Network.boolOption(optionReadLabels, true); p.Describe == nil || !read {
		return nil, err
	}

	ctx, cancel := context.WithTimeout(ctx, describeTimeout)
	defer cancel()
	container, err := p.Describe(ctx, e.ID, "")
	if err == nil && container != nil && container.isKubeInfra(e.Name) {
		// A pod's labels are not on its infra container, which is the one that joins the network.
		return container, p.addPodLabels(ctx, e, container)
	}
	if err == nil {
		return container, nil
	}

	refusal := &api.Error{
		Msg:      "cannot read the container's labels, which may hold access rules",
		Err:      err,
		HintText: "put global flags such as --root before Podman's command",
	}
	// secret_env is the field that Podman 5 fails to convert.
	if strings.Contains(err.Error(), "secret_env") {
		refusal.Msg += ", because this Podman cannot describe a container with --secret NAME,type=env"
		refusal.HintText = "pass the secret as the file /run/secrets/NAME with --secret NAME"
	}
	refusal.HintText += orIgnoreLabels
	return nil, refusal
}

// boolOption returns the value of a boolean option.
func (n network) boolOption(option string, byDefault bool) (bool, error) {
	on, err := strconv.ParseBool(cmp.Or(n.Options[option], strconv.FormatBool(byDefault)))
	if err != nil {
		return false, fmt.Errorf("%s %.80q is neither true nor false", option, n.Options[option])
	}
	return on, nil
}

// optionLabels returns the labels in a container's options for a network, as in --network weft:weft.allow=api:80.
func optionLabels(options map[string]string) (map[string]string, error) {
	labels := map[string]string{}
	for _, key := range slices.Sorted(maps.Keys(options)) {
		if err := workload.CheckLabel(key); err != nil {
			return nil, err
		}
		if !workload.IsLabel(key) {
			return nil, &api.Error{
				Msg: "weft networks do not support the container option " + workload.ShowKey(key),
				HintText: "use alias, ip, mac, interface_name or a weft label; " +
					"separate a label's items with a plus sign, as in weft.allow=api:80+web:80",
			}
		}

		labels[key] = options[key]
		if slices.Contains(listLabels, key) {
			// Podman splits these options at commas, so a plus sign separates the items of a list.
			labels[key] = strings.ReplaceAll(options[key], "+", ",")
		}
	}
	return labels, nil
}

// exposedPorts returns the exposed ports in order.
func (c *Container) exposedPorts() (ports []workload.Port) {
	for _, number := range slices.Sorted(maps.Keys(c.Expose)) {
		for proto := range strings.SplitSeq(c.Expose[number], ",") {
			ports = append(ports, workload.Port{Number: number, Proto: cmp.Or(proto, "tcp")})
		}
	}
	return ports[:min(len(ports), workload.MaxPorts)]
}
