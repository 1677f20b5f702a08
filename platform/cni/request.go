package cni

import (
	"cmp"
	"encoding/json"
	"fmt"
	"strings"

	"github.com/containernetworking/cni/pkg/types"

	"weft/api/workload"
)

// buildRequest builds the router's request from the configuration and CNI_ARGS, whose other keys belong to other
// plugins.
func (c *config) buildRequest(netNS, cniArgs string) (workload.Request, error) {
	req := workload.Request{Network: c.Name, NetNS: netNS, Subnets: c.subnets}
	args, err := parseArgs(cniArgs)
	if err != nil {
		return req, err
	}

	// A pod is named POD.NAMESPACE. Podman 4 passes its container's name without a namespace, and a dot in that name
	// must not make the router take it for a pod.
	req.Name = args["K8S_POD_NAME"]
	if ns := args["K8S_POD_NAMESPACE"]; ns != "" && req.Name != "" {
		req.Name += "." + ns
	} else {
		req.NoPod = strings.Contains(req.Name, ".")
	}
	req.UID = args["K8S_POD_UID"]

	// A static MAC or IP can come from three places. In descending order of precedence, they are the capabilities in
	// runtimeConfig, args.cni, and CNI_ARGS.
	req.MAC = cmp.Or(c.RuntimeConfig.MAC, c.Args.CNI.MAC, args["MAC"])
	switch {
	case len(c.RuntimeConfig.IPs) > 0:
		req.IPs = c.RuntimeConfig.IPs
	case len(c.Args.CNI.IPs) > 0:
		req.IPs = c.Args.CNI.IPs
	case args["IP"] != "":
		req.IPs = strings.Split(args["IP"], ",")
	}
	if req.Aliases, err = c.parseAliases(); err != nil {
		return req, err
	}

	argLabels := map[string]string{}
	for _, l := range c.Args.CNI.Labels {
		if _, twice := argLabels[l.Key]; twice && workload.IsLabel(l.Key) {
			return req, invalidConfigError("args.cni.labels has %s twice", workload.ShowKey(l.Key))
		}
		argLabels[l.Key] = l.Value
	}

	// Later sources override earlier ones, so a pod's annotations have the last word.
	for _, labels := range []map[string]string{c.labels, args, argLabels, c.RuntimeConfig.Annotations} {
		req.AddLabels(labels)
	}
	return req, nil
}

// parseArgs parses CNI_ARGS, which has the form KEY=VALUE;KEY=VALUE. It refuses a repeated label, because one of its
// values would be lost silently.
func parseArgs(cniArgs string) (map[string]string, error) {
	args := map[string]string{}
	for pair := range strings.SplitSeq(cniArgs, ";") {
		key, value, ok := strings.Cut(pair, "=")
		problem := ""
		if _, twice := args[key]; twice && workload.IsLabel(key) {
			problem = workload.ShowKey(key) + " is set twice"
		} else if !ok && pair != "" {
			problem = fmt.Sprintf("%.80q is not KEY=VALUE", pair)
		}
		if problem != "" {
			return nil, types.NewError(types.ErrInvalidEnvironmentVariables, "CNI_ARGS: "+problem,
				"separate arguments with semicolons, and the items of a value with commas")
		}
		args[key] = value
	}
	return args, nil
}

// parseAliases returns the aliases capability. The CNI conventions define a list, and Podman 4 passes one per network.
func (c *config) parseAliases() (list []string, err error) {
	var byNetwork map[string][]string
	switch raw := c.RuntimeConfig.Aliases; {
	case raw == nil, json.Unmarshal(raw, &list) == nil:
		return list, nil
	case json.Unmarshal(raw, &byNetwork) == nil:
		return byNetwork[c.Name], nil
	}
	return nil, types.NewError(types.ErrDecodingFailure, "runtimeConfig.aliases is not a list of names", "")
}
