package kube

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"weft/api/doctor"
	"weft/internal/prefixes"
)

// replaceMeshHint is the advice for the range of an existing mesh, whose routers refuse to start with another.
const replaceMeshHint = "a mesh keeps its range, so change the Service range, or uninstall weft, which disconnects " +
	"all pods, and install it with another WEFT_IPALLOC_RANGE: see docs/kubernetes.md#uninstall"

// checkRange checks whether the mesh's range overlaps the cluster's Service range, so that pods could get the addresses
// of Services. It reports an overlap with the hint try, and also returns it as an error.
func (a *Agent) checkRange(ctx context.Context, meshRange netip.Prefix, try string) error {
	overlap := a.describeOverlap(ctx, meshRange)
	if overlap == "" {
		// Setting no problems clears an earlier report.
		a.opts.Reporter.setProblems(ctx, "RangeOverlap")
		return nil
	}

	problem := doctor.Result{
		Text: fmt.Sprintf("the mesh's range %v overlaps the cluster's Service range%s", meshRange, overlap),
		Try:  try,
	}
	a.opts.Reporter.setProblems(ctx, "RangeOverlap", problem)
	return errors.New(describeProblem(problem))
}

// describeOverlap returns the words that identify the Service range which meshRange overlaps, or "" if there is none.
func (a *Agent) describeOverlap(ctx context.Context, meshRange netip.Prefix) string {
	// The API server's address is in the Service range, and is known without a request.
	if meshRange.Contains(a.opts.APIServer) {
		return fmt.Sprint(", which contains ", a.opts.APIServer)
	}
	ranges := a.serviceRanges(ctx)
	if i := slices.IndexFunc(ranges, meshRange.Overlaps); i >= 0 {
		return fmt.Sprint(" ", ranges[i])
	}
	return ""
}

// setEnv returns the command that changes a setting of the DaemonSet.
func setEnv(assignment string) string {
	return "kubectl -n weft-system set env daemonset/weft " + assignment
}

// serviceRanges returns the cluster's Service ranges, which it reads once. They are empty before Kubernetes 1.33.
func (a *Agent) serviceRanges(ctx context.Context) []netip.Prefix {
	if a.cachedServiceRanges == nil {
		// If this fails, the API server's address is checked anyway.
		a.cachedServiceRanges, _ = a.opts.Cluster.ServiceRanges(ctx)
	}
	return a.cachedServiceRanges
}

// checkCNI installs the CNI plugin and reports the problems of the installation. If they have changed, for example
// because portmap has been installed, it installs the plugin again.
func (a *Agent) checkCNI(ctx context.Context, meshRange netip.Prefix) error {
	examine := func() []doctor.Result {
		return slices.DeleteFunc(a.opts.ExamineCNI(ctx, meshRange), func(r doctor.Result) bool { return r.OK })
	}

	if !a.cniInstalled || !slices.Equal(examine(), a.cniProblems) {
		warning, err := a.opts.InstallCNI(ctx)
		if err != nil {
			err = fmt.Errorf("install the CNI plugin: %w", err)
			a.warn(ctx, "CNIProblem", err.Error())
			return err
		}
		a.cniInstalled, a.cniProblems = true, examine()
		a.subnetWarning = cmp.Or(warning, a.subnetWarning)
	}
	a.ready.Store(true)

	// The warning is kept until an Event has recorded it, because the next installation will not repeat it.
	if a.subnetWarning != "" {
		if recorded := a.opts.Reporter.warn(ctx, "SubnetDropped", a.subnetWarning); recorded {
			a.subnetWarning = ""
		}
	}
	// These problems become Events, but are not stored for `weft doctor`, which finds them itself.
	for _, p := range a.cniProblems {
		a.warn(ctx, "CNIProblem", describeProblem(p))
	}
	return nil
}

// checkProxy reports a kube-proxy that masquerades pods' connections to Services.
func (a *Agent) checkProxy(ctx context.Context, meshRange netip.Prefix) {
	// A cluster need not have kube-proxy.
	config, _ := a.opts.ProxyConfig(ctx)
	a.opts.Reporter.setProblems(ctx, "SourceHidden", examineProxy(config, meshRange)...)
}

// examineProxy checks the response of kube-proxy's /configz for settings that make it masquerade pods' connections to
// Services. podRange is the mesh's range. Releases differ in where they have these settings.
func examineProxy(configz []byte, podRange netip.Prefix) []doctor.Result {
	type masquerade struct {
		MasqueradeAll bool `json:"MasqueradeAll"`
	}
	var response struct {
		Config struct {
			DetectLocalMode string `json:"DetectLocalMode"`
			ClusterCIDR     string `json:"ClusterCIDR"`
			DetectLocal     struct {
				ClusterCIDRs []string `json:"ClusterCIDRs"`
			} `json:"DetectLocal"`

			Linux    masquerade `json:"Linux"`
			IPTables masquerade `json:"IPTables"`
			NFTables masquerade `json:"NFTables"`
		} `json:"kubeproxy.config.k8s.io"`
	}
	if json.Unmarshal(configz, &response) != nil || !podRange.IsValid() {
		return nil
	}

	// By default, kube-proxy masquerades traffic to a Service from any source outside its cluster CIDR, so that must
	// cover the whole pod range.
	config := response.Config
	byCIDR := config.DetectLocalMode == "" || config.DetectLocalMode == "ClusterCIDR"
	cause := ""
	for _, cidr := range append(config.DetectLocal.ClusterCIDRs, strings.Split(config.ClusterCIDR, ",")...) {
		p, err := netip.ParsePrefix(strings.TrimSpace(cidr))
		if err != nil || !p.Addr().Is4() {
			continue
		}
		coversPods := prefixes.Contains(p, podRange)
		if byCIDR && !coversPods {
			cause = fmt.Sprintf("its --cluster-cidr %v does not contain the pod range %v", p, podRange)
		}
	}

	try := fmt.Sprintf("restart kube-proxy with --cluster-cidr %v", podRange)
	switch {
	case config.Linux.MasqueradeAll || config.IPTables.MasqueradeAll || config.NFTables.MasqueradeAll:
		cause, try = "it runs with --masquerade-all", try+" and without --masquerade-all"
	case config.DetectLocalMode == "NodeCIDR":
		cause, try = "it expects pods in the node's podCIDR", try+" --detect-local-mode ClusterCIDR"
	case cause == "":
		return nil
	}

	const effect = "kube-proxy hides the source addresses of pods that connect to Services, " +
		"so servers and network policies see the node's address: "

	// With a configuration file, kube-proxy ignores these flags.
	try += "; keep any IPv6 range; if it has --config, as with kubeadm, make the change in that file"
	return []doctor.Result{{Text: effect + cause, Try: try}}
}
