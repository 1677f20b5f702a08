package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"net/url"
	"os"
	"strings"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/runtime/serializer"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/rest"

	"weft/internal/platform/kube"
)

// The manifest creates both objects empty, so that the pods need no permission to create or read any others.
const (
	secretName = "weft"
	rosterName = "weft-nodes"
)

// cluster implements [kube.Cluster] with client-go's REST client. It declares the few fields that it uses, because
// the generated clientset would double the size of the image.
type cluster struct {
	client                 *rest.RESTClient
	streams                *rest.RESTClient // without a timeout, for watches
	namespace, pod, podUID string
}

func newCluster() (*cluster, error) {
	config, err := rest.InClusterConfig()
	if err != nil {
		return nil, fmt.Errorf("load the pod's service account: %w", err)
	}
	return newClusterFor(config, os.Getenv)
}

func newClusterFor(config *rest.Config, getenv func(string) string) (*cluster, error) {
	core := schema.GroupVersion{Version: "v1"}
	scheme := runtime.NewScheme()
	metav1.AddToGroupVersion(scheme, core) // for Status, in which errors arrive
	config.APIPath, config.GroupVersion = "/api", &core
	config.NegotiatedSerializer = serializer.NewCodecFactory(scheme).WithoutConversion()
	config.UserAgent = "weft-kube"
	config.QPS, config.Burst = 50, 100 // each new pod waits for a request
	streams, streamsErr := rest.RESTClientFor(config)
	config.Timeout = 15 * time.Second
	client, err := rest.RESTClientFor(config)
	if err := cmp.Or(err, streamsErr); err != nil {
		return nil, fmt.Errorf("create the Kubernetes client: %w", err)
	}
	return &cluster{client, streams, getenv("POD_NAMESPACE"), getenv("POD_NAME"), getenv("POD_UID")}, nil
}

// call sends a request, with in as its body and the response decoded into out, unless they are nil.
func call(ctx context.Context, what string, r *rest.Request, in, out any) error {
	if in != nil {
		body, err := json.Marshal(in)
		if err != nil {
			return fmt.Errorf("%s: %w", what, err)
		}
		r = r.Body(body)
	}
	result := r.Do(ctx)
	err := result.Error()
	if err == nil && out != nil {
		body, _ := result.Raw()
		err = json.Unmarshal(body, out)
	}
	switch {
	case apierrors.IsConflict(err):
		return kube.ErrConflict
	case apierrors.IsNotFound(err), apierrors.IsForbidden(err):
		return fmt.Errorf("%s: %w; %w", what, err, kube.ErrForbidden)
	case err != nil:
		return fmt.Errorf("%s: %w", what, err)
	}
	return nil
}

// get implements [kube.Getter].
func (c *cluster) get(ctx context.Context, path string, query url.Values) (io.ReadCloser, error) {
	r := c.streams.Get().AbsPath(path)
	for name := range query {
		r = r.Param(name, query.Get(name))
	}
	body, err := r.Stream(ctx)
	switch failed, isURL := errors.AsType[*url.Error](err); {
	case apierrors.IsForbidden(err):
		err = fmt.Errorf("%w; %w", err, kube.ErrForbidden)
	case apierrors.IsResourceExpired(err), apierrors.IsGone(err),
		apierrors.HasStatusCause(err, metav1.CauseTypeResourceVersionTooLarge): // after a restore of etcd
		err = fmt.Errorf("%w: %w", kube.ErrGone, err)
	case isURL:
		err = failed.Err // the URL would make each repetition a new message
	}
	return body, err
}

type nodeObject struct {
	Metadata metav1.ObjectMeta
	Status   struct {
		Addresses  []struct{ Type, Address string }
		Conditions []struct{ Type, Status string }
	}
}

func (o nodeObject) node() kube.Node {
	n := kube.Node{Name: o.Metadata.Name, Created: o.Metadata.CreationTimestamp.Time}
	for _, c := range o.Status.Conditions {
		if c.Type == "Ready" {
			n.Active = c.Status != "Unknown" && o.Metadata.Labels["kubernetes.io/os"] == "linux"
		}
	}
	for _, kind := range []string{"InternalIP", "ExternalIP"} {
		for _, a := range o.Status.Addresses {
			if addr, err := netip.ParseAddr(a.Address); err == nil && a.Type == kind {
				n.Addrs = append(n.Addrs, addr)
				break
			}
		}
	}
	return n
}

func (c *cluster) Nodes(ctx context.Context) ([]kube.Node, error) {
	var list struct{ Items []nodeObject }
	if err := call(ctx, "list Nodes", c.client.Get().Resource("nodes"), nil, &list); err != nil {
		return nil, err
	}
	nodes := make([]kube.Node, len(list.Items))
	for i, o := range list.Items {
		nodes[i] = o.node()
	}
	return nodes, nil
}

func (c *cluster) Secret(ctx context.Context) (kube.Secret, error) {
	var o struct {
		Metadata metav1.ObjectMeta
		Data     map[string][]byte
	}
	r := c.client.Get().Namespace(c.namespace).Resource("secrets").Name(secretName)
	if err := call(ctx, "read the Secret", r, nil, &o); err != nil {
		return kube.Secret{}, err
	}
	for key := range o.Data {
		if _, ok := o.Data["token"]; !ok && key != "creator" { // a typo must not lead to a mesh of its own
			return kube.Secret{}, fmt.Errorf("the Secret %s has the key %q: the key for a token is \"token\"",
				secretName, key)
		}
	}
	token, set := o.Data["token"]
	s := kube.Secret{
		Token:   strings.TrimSpace(string(token)),
		Creator: string(o.Data["creator"]),
		Version: o.Metadata.ResourceVersion,
	}
	if set && s.Token == "" { // nor must a failed `weft token | kubectl create secret`
		return s, fmt.Errorf("the key token in the Secret %s is empty: fill it, or remove it to create a mesh",
			secretName)
	}
	return s, nil
}

func (c *cluster) SetSecret(ctx context.Context, s kube.Secret) error {
	data := map[string][]byte{"token": nil, "creator": nil} // null deletes a key
	if s.Token != "" {
		data["token"] = []byte(s.Token)
	}
	if s.Creator != "" {
		data["creator"] = []byte(s.Creator)
	}
	patch := map[string]any{"metadata": map[string]string{"resourceVersion": s.Version}, "data": data}
	r := c.client.Patch(types.MergePatchType).Namespace(c.namespace).Resource("secrets").Name(secretName)
	return call(ctx, "update the Secret", r, patch, nil)
}

func (c *cluster) Roster(ctx context.Context) (kube.Roster, error) {
	var o struct{ Data map[string]string }
	r := c.client.Get().Namespace(c.namespace).Resource("configmaps").Name(rosterName)
	if err := call(ctx, "read the ConfigMap", r, nil, &o); err != nil {
		return nil, err
	}
	roster := kube.Roster{}
	for node, ids := range o.Data {
		roster[node] = strings.Fields(ids)
	}
	return roster, nil
}

func (c *cluster) PatchRoster(ctx context.Context, entries kube.Roster) error {
	data := map[string]any{}
	for node, ids := range entries {
		data[node] = nil
		if ids != nil {
			data[node] = strings.Join(ids, " ")
		}
	}
	r := c.client.Patch(types.MergePatchType).Namespace(c.namespace).Resource("configmaps").Name(rosterName)
	return call(ctx, "update the ConfigMap", r, map[string]any{"data": data}, nil)
}

// policyAnnotation marks the roster of an installation that enforces network policies by default.
const policyAnnotation = "weft/network-policy"

func (c *cluster) EnforcesPolicy(ctx context.Context) (bool, error) {
	var o struct{ Metadata metav1.ObjectMeta }
	r := c.client.Get().Namespace(c.namespace).Resource("configmaps").Name(rosterName)
	err := call(ctx, "read the ConfigMap", r, nil, &o)
	return o.Metadata.Annotations[policyAnnotation] == "enforce", err
}

func (c *cluster) SetEnforcesPolicy(ctx context.Context) error {
	patch := map[string]any{"metadata": map[string]any{"annotations": map[string]string{policyAnnotation: "enforce"}}}
	r := c.client.Patch(types.MergePatchType).Namespace(c.namespace).Resource("configmaps").Name(rosterName)
	return call(ctx, "update the ConfigMap", r, patch, nil)
}

func (c *cluster) ServiceRanges(ctx context.Context) ([]netip.Prefix, error) {
	var list struct {
		Items []struct {
			Spec struct{ CIDRs []netip.Prefix }
		}
	}
	r := c.client.Get().AbsPath("/apis/networking.k8s.io/v1/servicecidrs")
	if err := call(ctx, "list ServiceCIDRs", r, nil, &list); err != nil && !errors.Is(err, kube.ErrForbidden) {
		return nil, err
	}
	ranges := []netip.Prefix{}
	for _, o := range list.Items {
		ranges = append(ranges, o.Spec.CIDRs...)
	}
	return ranges, nil
}

func (c *cluster) Warn(ctx context.Context, reason, message string) error {
	now := metav1.Now()
	event := map[string]any{
		"metadata": map[string]string{"generateName": c.pod + "."},
		"involvedObject": map[string]string{
			"apiVersion": "v1",
			"kind":       "Pod",
			"namespace":  c.namespace,
			"name":       c.pod,
			"uid":        c.podUID,
		},
		"type":           "Warning",
		"reason":         reason,
		"message":        message,
		"source":         map[string]string{"component": "weft-kube"},
		"count":          1,
		"firstTimestamp": now,
		"lastTimestamp":  now,
	}
	r := c.client.Post().Namespace(c.namespace).Resource("events").SetHeader("Content-Type", "application/json")
	return call(ctx, "record an Event", r, event, nil)
}
