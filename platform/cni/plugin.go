// Package cni is weft's CNI plugin, a thin client of the router's workload API. It also installs the plugin and
// checks the installation.
package cni

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"os"
	"slices"
	"strings"

	"github.com/containernetworking/cni/pkg/skel"
	"github.com/containernetworking/cni/pkg/types"
	types100 "github.com/containernetworking/cni/pkg/types/100"
	"github.com/containernetworking/cni/pkg/version"

	"weft/api"
	"weft/api/routerclient"
	"weft/api/workload"
	"weft/host"
	"weft/internal/hint"
	"weft/internal/ipnet"
	"weft/internal/terminal"
)

// Type is the plugin's name in network configurations, and that of its executable.
const Type = "weft"

// supportedVersions are the supported versions of the CNI specification, oldest first.
var supportedVersions = []string{"0.3.0", "0.3.1", "0.4.0", "1.0.0", "1.1.0"}

// offeredVersions are those that an installed configuration lists. Earlier ones have no CHECK.
var offeredVersions = supportedVersions[2:]

// Invoked reports whether a container runtime has started this process as a CNI plugin.
func Invoked() bool { return len(os.Args) == 1 && os.Getenv("CNI_COMMAND") != "" }

// Main executes the command in the environment, and returns the exit status.
func Main(ctx context.Context) int {
	// An error must carry the CNI version of the request. Until that has been parsed, the newest one stands in.
	cniVersion := supportedVersions[len(supportedVersions)-1]
	verb := func(f func(context.Context, *skel.CmdArgs) error) func(*skel.CmdArgs) error {
		return func(args *skel.CmdArgs) error {
			cniVersion, _ = new(version.ConfigDecoder).Decode(args.StdinData) // skel has checked it
			return withCode(f(ctx, args))
		}
	}
	funcs := skel.CNIFuncs{
		Add:    verb(cmdAdd),
		Del:    verb(cmdDel),
		Check:  verb(cmdCheck),
		GC:     verb(cmdGC),
		Status: verb(cmdStatus),
	}

	err := replaceStdin(os.Getenv("CNI_COMMAND"))
	if err == nil {
		err = skel.PluginMainFuncsWithError(funcs, version.PluginSupports(supportedVersions...), "")
	}
	if err == nil {
		return 0
	}

	// The protocol expects the error as JSON on stdout. It is escaped, because runtimes print it.
	err = types.NewError(err.Code, terminal.Escape(err.Msg), terminal.Escape(err.Details))
	// If this write fails, the exit status reports the failure anyway.
	_ = json.NewEncoder(os.Stdout).Encode(struct {
		Version string `json:"cniVersion"`
		*types.Error
	}{cniVersion, err})
	return 1
}

// withCode gives an error of the router one of the specification's codes.
func withCode(err error) error {
	e, ok := errors.AsType[*api.Error](err)
	if !ok {
		return err
	}

	code, ok := map[int]uint{
		http.StatusBadRequest:         types.ErrInvalidNetworkConfig,
		http.StatusNotFound:           types.ErrUnknownContainer,
		http.StatusServiceUnavailable: types.ErrTryAgainLater,
		workload.StatusNamespace:      types.ErrInvalidNetNS,
	}[e.Status()]
	if !ok {
		code = types.ErrInternal
	}
	return types.NewError(code, err.Error(), strings.Join(hint.All(err), "; "))
}

func workloadKey(args *skel.CmdArgs) string {
	return workload.Key(workload.CNI, args.ContainerID, args.IfName)
}

func (c *config) runDir() string { return cmp.Or(c.RunDir, workload.DefaultRunDir) }

func (c *config) routerClient() routerclient.Workloads {
	return routerclient.New(c.runDir()).Workloads()
}

// cmdAdd implements ADD. It attaches the container through the router, waits for a pod's network policies, and prints
// the result of the preceding plugins with the new interface added.
func cmdAdd(ctx context.Context, args *skel.CmdArgs) error {
	conf, err := parseConfig(args.StdinData)
	if err != nil {
		return err
	}
	req, err := conf.buildRequest(args.Netns, args.Args)
	if err != nil {
		return err
	}
	result, err := conf.previousResult()
	if err != nil {
		return err
	}

	attached, err := conf.routerClient().Attach(ctx, workloadKey(args), req)
	if err != nil {
		return err
	}
	if err := conf.admitPod(ctx, args); err != nil {
		return err
	}
	for _, w := range attached.Warnings {
		fmt.Fprintln(os.Stderr, "weft: warning:", terminal.Escape(w))
	}

	addAttachment(result, args, attached)
	if !conf.DNS.IsEmpty() {
		// DNS settings in the configuration override those of the mesh.
		result.DNS = conf.DNS
	}
	return types.PrintResult(result, conf.CNIVersion)
}

// previousResult returns the result of the preceding plugins, which is empty if there are none.
func (c *config) previousResult() (*types100.Result, error) {
	if c.PrevResult == nil {
		return &types100.Result{CNIVersion: types100.ImplementedSpecVersion}, nil
	}
	r, err := types100.NewResultFromResult(c.PrevResult)
	if err != nil {
		return nil, types.NewError(types.ErrDecodingFailure, "cannot convert prevResult", err.Error())
	}
	return r, nil
}

// addAttachment adds both ends of the workload's veth pair to a CNI result, with its addresses and routes. The mesh's
// DNS settings are added unless an earlier plugin has set some.
func addAttachment(result *types100.Result, args *skel.CmdArgs, attached workload.Attachment) {
	result.Interfaces = append(result.Interfaces,
		&types100.Interface{Name: host.VethName(workloadKey(args))}, // the bandwidth plugin needs the host's end
		&types100.Interface{Name: args.IfName, Mac: attached.MAC, Mtu: attached.MTU, Sandbox: args.Netns})
	addFamily(result, attached.Addresses, attached.Gateway, netip.IPv4Unspecified(), attached.DefaultRoute)
	if len(attached.IPv6Addresses) > 0 {
		addFamily(result, attached.IPv6Addresses, attached.IPv6Gateway, netip.IPv6Unspecified(), attached.DefaultRoute)
	}
	if attached.DNS.IsValid() && result.DNS.IsEmpty() {
		result.DNS = types.DNS{Nameservers: []string{attached.DNS.String()}, Search: []string{attached.Domain}}
	}
}

// addFamily adds the addresses and routes of one IP version to the last interface of a result.
func addFamily(result *types100.Result, addrs []netip.Prefix, via, unspecified netip.Addr, defaultRoute bool) {
	interfaceIndex, gateway := len(result.Interfaces)-1, net.IP(via.AsSlice())
	var routes []netip.Prefix
	for _, p := range addrs {
		result.IPs = append(result.IPs,
			&types100.IPConfig{Interface: &interfaceIndex, Address: *ipnet.From(p), Gateway: gateway})
		// Each distinct subnet gets one route through the gateway.
		if !p.IsSingleIP() && !slices.Contains(routes, p.Masked()) {
			routes = append(routes, p.Masked())
		}
	}

	if defaultRoute {
		routes = append(routes, netip.PrefixFrom(unspecified, 0))
	}
	for _, p := range routes {
		result.Routes = append(result.Routes, &types.Route{Dst: *ipnet.From(p), GW: gateway})
	}
}

// cmdDel implements DEL. It does not validate the configuration: see minimalDelConfig.
func cmdDel(ctx context.Context, args *skel.CmdArgs) error {
	var conf config
	if err := json.Unmarshal(args.StdinData, &conf); err != nil {
		return undecodableError(err)
	}
	return conf.routerClient().Detach(ctx, workloadKey(args))
}

// cmdCheck implements CHECK. The router verifies the container's interface, and cmdCheck then verifies that the
// interface still has the addresses that ADD returned, which the runtime passes as prevResult.
func cmdCheck(ctx context.Context, args *skel.CmdArgs) error {
	conf, err := parseConfig(args.StdinData)
	if err != nil {
		return err
	}
	if conf.PrevResult == nil {
		return invalidConfigError("CHECK requires prevResult")
	}
	prev, err := conf.previousResult()
	if err != nil {
		return err
	}

	attached, err := conf.routerClient().Check(ctx, workloadKey(args), args.Netns)
	failure, ok := errors.AsType[*api.Error](err)
	routerDown := ok && failure.Status() == http.StatusServiceUnavailable
	if routerDown && hasInterface(host.VethName(workloadKey(args))) {
		// The interface works without the router, and Nomad destroys a network that fails CHECK.
		return nil
	}
	if err != nil {
		return err
	}

	// Only an interface inside the container has a Sandbox. Addresses refer to their interface by its index.
	interfaceIndex := slices.IndexFunc(prev.Interfaces, func(i *types100.Interface) bool {
		return i.Name == args.IfName && i.Sandbox != ""
	})
	if interfaceIndex < 0 {
		return invalidConfigError("prevResult has no interface %s", args.IfName)
	}

	addrs := slices.Concat(attached.Addresses, attached.IPv6Addresses)
	for _, ip := range prev.IPs {
		if ip.Interface == nil || *ip.Interface != interfaceIndex {
			continue
		}
		if !slices.ContainsFunc(addrs, func(p netip.Prefix) bool { return p.String() == ip.Address.String() }) {
			return fmt.Errorf("interface %s has %v instead of %v", args.IfName, addrs, &ip.Address)
		}
	}
	return nil
}

// cmdGC implements GC. It detaches the workloads of this network that the runtime does not list as valid.
func cmdGC(ctx context.Context, args *skel.CmdArgs) error {
	conf, err := parseConfig(args.StdinData)
	if err != nil {
		return err
	}
	list, err := conf.routerClient().List(ctx)
	if err != nil {
		return err
	}

	for _, valid := range slices.Concat(conf.ValidAttachments, conf.Attachments) {
		delete(list.Networks, workload.Key(workload.CNI, valid.ContainerID, valid.IfName))
	}

	// What remains in the list is stale, unless it belongs to another network or to Podman's netavark plugin.
	var errs []error
	for key, network := range list.Networks {
		if network == conf.Name && strings.HasPrefix(key, workload.CNI+":") {
			errs = append(errs, conf.routerClient().Detach(ctx, key))
		}
	}
	return errors.Join(errs...)
}
