package cni

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"path/filepath"
	"slices"

	"github.com/containernetworking/cni/pkg/types"
	"github.com/containernetworking/cni/pkg/version"

	"weft/host"
)

// config is the plugin's network configuration. See also knownFields.
type config struct {
	types.PluginConf

	Subnet string `json:"subnet"`
	RunDir string `json:"runDir"`

	RuntimeConfig struct {
		IPs         []string          `json:"ips"`
		MAC         string            `json:"mac"`
		Aliases     json.RawMessage   `json:"aliases"`
		Annotations map[string]string `json:"io.kubernetes.cri.pod-annotations"`
	} `json:"runtimeConfig"`
	Args struct {
		CNI struct {
			IPs    []string                      `json:"ips"`
			MAC    string                        `json:"mac"`
			Labels []struct{ Key, Value string } `json:"labels"`
		} `json:"cni"`
	} `json:"args"`
	// Attachments is the name of ValidAttachments in the first text of specification 1.1.0.
	Attachments []types.GCAttachment `json:"cni.dev/attachments"`

	subnets []netip.Prefix    // Subnet, if it is set
	labels  map[string]string // the fields that are labels
}

var errTooLarge = types.NewError(types.ErrInvalidNetworkConfig,
	fmt.Sprintf("the configuration is larger than %d bytes", maxConfigSize), "")

// parseConfig parses and validates a network configuration.
func parseConfig(data []byte) (_ *config, err error) {
	if len(data) > maxConfigSize {
		return nil, errTooLarge
	}

	// Decode twice: labels are top-level fields with arbitrary names, which the struct cannot hold.
	var fields map[string]json.RawMessage
	conf := new(config)
	for _, into := range []any{&fields, conf} {
		if err := json.Unmarshal(data, into); err != nil {
			return nil, undecodableError(err)
		}
	}

	if err := checkFields("", data); err != nil {
		return nil, err
	}
	if conf.labels, err = labelFields(fields); err != nil {
		return nil, err
	}
	if conf.RunDir != "" && !filepath.IsAbs(conf.RunDir) {
		return nil, invalidConfigError("runDir %q is not an absolute path", conf.RunDir)
	}
	if conf.Subnet != "" {
		p, err := netip.ParsePrefix(conf.Subnet)
		if err != nil || p != p.Masked() || host.CheckAddr(p) != nil {
			return nil, invalidConfigError("subnet %q is not an IPv4 network such as 10.32.1.0/24", conf.Subnet)
		}
		conf.subnets = []netip.Prefix{p}
	}

	// The CNI library's conversions dereference the elements of these lists, and would panic on null.
	for field, value := range conf.RawPrevResult {
		if list, ok := value.([]any); ok && slices.Contains(list, nil) {
			return nil, types.NewError(types.ErrDecodingFailure, "cannot decode prevResult", field+" contains null")
		}
	}
	if err := version.ParsePrevResult(&conf.PluginConf); err != nil {
		return nil, types.NewError(types.ErrDecodingFailure, "cannot decode prevResult", err.Error())
	}
	return conf, nil
}

func invalidConfigError(format string, args ...any) error {
	return types.NewError(types.ErrInvalidNetworkConfig, fmt.Sprintf(format, args...), "")
}

func undecodableError(err error) error {
	return types.NewError(types.ErrDecodingFailure, "cannot decode the configuration", err.Error())
}
