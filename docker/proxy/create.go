package proxy

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"strings"
)

// Endpoint is a container's connection to a Docker network.
type Endpoint struct {
	Network string     // network name
	Addr    netip.Addr // static address; invalid for any
}

// createRequest holds the relevant fields of a container create request. Docker decodes it in the same way: field
// names are case-insensitive, and null means absent.
type createRequest struct {
	Hostname   string                     `json:"Hostname"`
	Domainname string                     `json:"Domainname"`
	Env        []string                   `json:"Env"`
	Labels     map[string]json.RawMessage `json:"Labels"`
	HostConfig struct {
		NetworkMode string   `json:"NetworkMode"`
		UTSMode     string   `json:"UTSMode"`
		Links       []string `json:"Links"`
	} `json:"HostConfig"`
	NetworkingConfig struct {
		EndpointsConfig map[string]json.RawMessage `json:"EndpointsConfig"`
	} `json:"NetworkingConfig"`
}

// cidrNone is the WEFT_CIDR value that keeps a container off the mesh.
const cidrNone = "none"

// rewrittenCreate is a create request after the proxy has rewritten it.
type rewrittenCreate struct {
	body           []byte
	extraEndpoints []Endpoint // networks to connect the container to once it exists
	warning        error      // for the client
}

// rewriteCreate rewrites a create request so that the container, whose name may be empty, is on the mesh.
// networks maps the value of its WEFT_CIDR to endpoints; the first one goes into the request. A
// request for another network than Docker's default one is returned unchanged.
func rewriteCreate(
	body []byte, name string, opts Options, networks func(cidrs string) ([]Endpoint, error),
) (rewrittenCreate, error) {
	var req createRequest
	// After an error, req has the fields that could be decoded.
	decodeErr := json.Unmarshal(body, &req)
	cidrs, cidrsSet := req.requestedCIDRs()
	optedOut := cidrs == cidrNone || (opts.NoDefaultIPAlloc && !cidrsSet)
	// A request for another network is forwarded even if it is malformed, and Docker judges it. An opt-out counts only
	// if the whole request could be read.
	switch {
	case req.HostConfig.NetworkMode == "none" && cidrs != "" && cidrs != cidrNone:
		return rewrittenCreate{}, errors.New(
			"WEFT_CIDR requests a mesh address, which conflicts with --network none: " +
				"omit one of them")
	case !req.wantsDefault(), decodeErr == nil && optedOut:
		return rewrittenCreate{body: body}, nil
	case decodeErr != nil:
		return rewrittenCreate{}, invalidRequest(decodeErr)
	}

	endpoints, err := networks(cidrs)
	if err != nil {
		return rewrittenCreate{}, err
	}
	rewritten, err := req.withEndpoint(body, endpoints[0])
	if err != nil {
		return rewrittenCreate{}, invalidRequest(err)
	}

	warning := req.setNames(&rewritten, name, opts)
	return rewrittenCreate{encode(rewritten), endpoints[1:], warning}, nil
}

func invalidRequest(err error) error {
	return fmt.Errorf("cannot connect the container to the mesh, because the request is invalid or ambiguous: %w", err)
}

// requestedCIDRs returns the container's WEFT_CIDR or WEAVE_CIDR, and whether one is set, even if it is empty.
// Docker takes a name without "=" as unset.
func (r *createRequest) requestedCIDRs() (cidrs string, set bool) {
	var weft, weave string
	for _, e := range r.Env {
		switch name, value, assigned := strings.Cut(e, "="); name {
		case "WEFT_CIDR":
			weft, set = strings.TrimSpace(value), set || assigned
		case "WEAVE_CIDR":
			weave, set = strings.TrimSpace(value), set || assigned
		}
	}
	return cmp.Or(weft, weave), set
}

// isDefaultNetwork reports whether network is one of the three spellings of Docker's default bridge.
func isDefaultNetwork(network string) bool {
	return network == "" || network == "default" || network == "bridge"
}

func (r *createRequest) wantsDefault() bool {
	for name := range r.NetworkingConfig.EndpointsConfig {
		if !isDefaultNetwork(name) {
			return false
		}
	}
	return isDefaultNetwork(r.HostConfig.NetworkMode)
}

// withEndpoint rewrites the request to use an endpoint, keeping its settings for the default network.
func (r *createRequest) withEndpoint(body []byte, endpoint Endpoint) (object, error) {
	// Descend to the settings of the default network. A missing level yields an empty object, and errors are reported
	// together below.
	root, err := parseObject(body)
	host, hostErr := parseObject(root.get("HostConfig"))
	networking, networkingErr := parseObject(root.get("NetworkingConfig"))
	endpoints, endpointsErr := parseObject(networking.get("EndpointsConfig"))
	if len(endpoints) > 1 {
		endpointsErr = errors.New("it has settings for several default networks")
	}

	var settings object
	var settingsErr error
	if len(endpoints) == 1 {
		settings, settingsErr = parseObject(endpoints[0].value)
	}
	if err := errors.Join(err, hostErr, networkingErr, endpointsErr, settingsErr); err != nil {
		return nil, err
	}

	// Docker reads HostConfig.Links only for the default network.
	if len(r.HostConfig.Links) > 0 {
		settings.set("Links", r.HostConfig.Links)
	}
	if endpoint.Addr.IsValid() {
		settings.set("IPAMConfig", map[string]string{"IPv4Address": endpoint.Addr.String()})
	}

	// Reassemble the request from the inside out, because set stores a copy.
	host.set("NetworkMode", endpoint.Network)
	networking.set("EndpointsConfig", map[string]object{endpoint.Network: settings})
	root.set("HostConfig", host)
	root.set("NetworkingConfig", networking)
	return root, nil
}
