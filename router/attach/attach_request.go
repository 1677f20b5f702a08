package attach

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"net/http"
	"slices"
	"strings"

	"weft/api"
	"weft/api/routerclient"
	"weft/api/workload"
	"weft/docker"
	"weft/host"
	"weft/ipam"
	"weft/router/payload"
)

// attachRequest is the body of POST /attach, with what only callers in the router can ask for.
type attachRequest struct {
	routerclient.AttachRequest

	spec  *Spec        // the namespace to attach, instead of Container; may be nil
	check func() error // see [RouterNamespaces.Attach]; may be nil
}

// resolveSpec returns the Spec of the container or namespace to attach.
func (req attachRequest) resolveSpec(ctx context.Context, client *docker.Client) (Spec, error) {
	if req.spec != nil {
		return *req.spec, nil
	}
	return lookUpSpec(ctx, client, req.Container)
}

// isAmendment reports whether the request, if its workload is attached, changes that attachment without adding an
// address.
func (req attachRequest) isAmendment() bool {
	return req.spec == nil && len(req.Addrs) == 0 && (req.Allow != nil || req.RemoveAllow || req.Labels != nil)
}

// onlyRules reports whether the request has no option besides those for access rules.
func (req attachRequest) onlyRules() bool {
	return req.Labels == nil && !req.WithoutDNS && !req.RewriteHosts && len(req.AddHosts) == 0 && !req.NoMulticastRoute
}

// onlyReclaims reports whether the request names addresses, all of which the attachment already has.
func (req attachRequest) onlyReclaims(a *attachment) bool {
	for _, arg := range req.Addrs {
		if !slices.Contains(a.addrArgs(), "ip:"+strings.TrimPrefix(arg, "ip:")) {
			return false
		}
	}
	return len(req.Addrs) > 0
}

// checkLabels validates the labels of `weft attach --label`, which only a bare namespace (netns:/path or pid:N)
// accepts. In the request that it returns, the rules of a weft.allow label have moved to Allow, because they come from
// the same command as --allow, and must be kept in the same way.
func (req attachRequest) checkLabels() (attachRequest, error) {
	if req.Labels == nil {
		return req, nil
	}

	if !runtimeOf(req.Container).isBare() {
		return req, api.BadRequest("set the labels of a container when you create it, with its runtime",
			"--label is for netns:/path and pid:N, and %s is neither", req.Container)
	}

	// Labels produce DNS records in the oplog, each of which includes the namespace's path. Encode one with an
	// arbitrary address, to check that the path fits.
	sample := payload.NameKey{Addr: host.BridgeAddr, Container: req.Container}
	if _, err := payload.EncodeName(payload.Set, sample); err != nil {
		return req, api.BadRequest("use a shorter path", "a namespace with so long a path cannot have labels")
	}

	for _, key := range slices.Sorted(maps.Keys(req.Labels)) {
		if err := workload.CheckLabel(key); err != nil {
			return req, api.BadRequest("", "%v", err)
		}
		if !workload.IsLabel(key) {
			return req, api.BadRequest("weft reads only weft.* and traefik.* labels",
				"the label %s would have no effect", workload.ShowKey(key))
		}
	}

	// Turn the weft.allow label into Allow, unless --allow is given too, which takes precedence.
	if fromLabel := (Access{}).withLabels(req.Container, req.Labels); fromLabel.Restricted() {
		req.Allow, req.Labels = cmp.Or(req.Allow, &fromLabel.Rules), maps.Clone(req.Labels)
		maps.DeleteFunc(req.Labels, func(key, _ string) bool { return workload.IsAllowLabel(key) })
	}
	return req, nil
}

// checkAllow rejects malformed rules. Docker's label cannot be rejected, so a malformed one denies everything instead.
func (req attachRequest) checkAllow(domain string) error {
	switch {
	case req.Allow == nil:
		return nil
	case req.RemoveAllow:
		return api.BadRequest("", "allow and removeAllow exclude each other")
	}
	return checkRules(*req.Allow, "--allow ", domain)
}

// parseAddrArgs parses address arguments. An empty list means one address in the default subnet.
func parseAddrArgs(raw []string) ([]ipam.AddrArg, error) {
	if len(raw) == 0 {
		return []ipam.AddrArg{{Kind: ipam.ArgDefault}}, nil
	}

	var out []ipam.AddrArg
	var errs []error
	for _, s := range raw {
		a, err := ipam.ParseAddrArg(s)
		if err != nil {
			errs = append(errs, err)
			continue
		}
		out = append(out, a)
	}

	if err := errors.Join(errs...); err != nil {
		return nil, &api.Error{
			Err:        err,
			HintText:   "write addresses as ip:10.32.1.1/24, net:10.32.1.0/24, net:default or 10.32.1.1/24",
			HTTPStatus: http.StatusBadRequest,
		}
	}
	return out, nil
}
