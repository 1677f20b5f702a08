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

	"weft/platform/kube"
)

// The manifest creates both objects empty, so that the pods need no permission to create or read any others.
const (
	secretName = "weft"
	rosterName = "weft-nodes"
)

// cluster implements [kube.Cluster] with client-go's REST client. It declares the few fields that it uses, because
// the generated clientset would double the size of the image.
type cluster struct {
	client                     *rest.RESTClient
	streamClient               *rest.RESTClient // without a timeout, for watches
	namespace, podName, podUID string
}

func newCluster() (*cluster, error) {
	config, err := rest.InClusterConfig()
	if err != nil {
		return nil, fmt.Errorf("load the pod's service account: %w", err)
	}
	return newClusterFor(config, os.Getenv)
}

// newClusterFor creates the clients for the API server in config. getenv supplies the identity of this pod.
func newClusterFor(config *rest.Config, getenv func(string) string) (*cluster, error) {
	core := schema.GroupVersion{Version: "v1"}
	scheme := runtime.NewScheme()
	// The scheme needs Status, in which errors arrive.
	metav1.AddToGroupVersion(scheme, core)

	config.APIPath, config.GroupVersion = "/api", &core
	config.NegotiatedSerializer = serializer.NewCodecFactory(scheme).WithoutConversion()
	config.UserAgent = "weft-kube"
	// The rate limit is raised, because each new pod waits for a request.
	config.QPS, config.Burst = 50, 100

	// The client for watches is created before the timeout is set, because that would cut off their streams.
	streams, streamsErr := rest.RESTClientFor(config)
	config.Timeout = 15 * time.Second
	client, err := rest.RESTClientFor(config)
	if err := cmp.Or(err, streamsErr); err != nil {
		return nil, fmt.Errorf("create the Kubernetes client: %w", err)
	}
	return &cluster{client, streams, getenv("POD_NAMESPACE"), getenv("POD_NAME"), getenv("POD_UID")}, nil
}

// callAPI sends a request, with in as its body and the response decoded into out, unless they are nil. what names the
// operation in errors.
func callAPI(ctx context.Context, what string, req *rest.Request, in, out any) error {
	if in != nil {
		body, err := json.Marshal(in)
		if err != nil {
			return fmt.Errorf("%s: %w", what, err)
		}
		req = req.Body(body)
	}

	result := req.Do(ctx)
	err := result.Error()
	if err == nil && out != nil {
		body, _ := result.Raw()
		err = json.Unmarshal(body, out)
	}

	// Package kube does not link client-go, so translate the errors that it must recognize. A missing object has the
	// same remedy as a missing permission: applying the manifest again.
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

// openStream implements [kube.Getter].
func (c *cluster) openStream(ctx context.Context, path string, query url.Values) (io.ReadCloser, error) {
	req := c.streamClient.Get().AbsPath(path)
	for name := range query {
		req = req.Param(name, query.Get(name))
	}

	body, err := req.Stream(ctx)
	switch failed, isURL := errors.AsType[*url.Error](err); {
	case apierrors.IsForbidden(err):
		err = fmt.Errorf("%w; %w", err, kube.ErrForbidden)
	case apierrors.IsResourceExpired(err), apierrors.IsGone(err),
		apierrors.HasStatusCause(err, metav1.CauseTypeResourceVersionTooLarge): // after a restore of etcd
		err = fmt.Errorf("%w: %w", kube.ErrGone, err)
	case isURL:
		// Drop the URL, whose query varies, so that a repeated failure yields the same message and is reported once.
		err = failed.Err
	}
	return body, err
}

type nodeObject struct {
	Metadata metav1.ObjectMeta `json:"Metadata"`
	Status   struct {
		Addresses []struct {
			Type    string `json:"Type"`
			Address string `json:"Address"`
		} `json:"Addresses"`
		Conditions []struct {
			Type   string `json:"Type"`
			Status string `json:"Status"`
		} `json:"Conditions"`
	} `json:"Status"`
}

func (o nodeObject) toNode() kube.Node {
	node := kube.Node{Name: o.Metadata.Name, Created: o.Metadata.CreationTimestamp.Time}
	for _, c := range o.Status.Conditions {
		if c.Type == "Ready" {
			// A node without a network is not Ready, but its kubelet reports. Only Unknown means that it has fallen
			// silent.
			node.Active = c.Status != "Unknown" && o.Metadata.Labels["kubernetes.io/os"] == "linux"
		}
	}

	// Take the first address of each kind, with the internal one first.
	for _, kind := range []string{"InternalIP", "ExternalIP"} {
		for _, a := range o.Status.Addresses {
			if addr, err := netip.ParseAddr(a.Address); err == nil && a.Type == kind {
				node.Addrs = append(node.Addrs, addr)
				break
			}
		}
	}
	return node
}

func (c *cluster) Nodes(ctx context.Context) ([]kube.Node, error) {
	var list struct {
		Items []nodeObject `json:"Items"`
	}
	if err := callAPI(ctx, "list Nodes", c.client.Get().Resource("nodes"), nil, &list); err != nil {
		return nil, err
	}

	nodes := make([]kube.Node, len(list.Items))
	for i, o := range list.Items {
		nodes[i] = o.toNode()
	}
	return nodes, nil
}

// Secret implements [kube.Cluster]. It fails if the user has evidently tried to supply a token but has not succeeded,
// because a Secret without a token lets a node create a new mesh.
func (c *cluster) Secret(ctx context.Context) (kube.Secret, error) {
	var object struct {
		Metadata metav1.ObjectMeta `json:"Metadata"`
		Data     map[string][]byte `json:"Data"`
	}
	req := c.client.Get().Namespace(c.namespace).Resource("secrets").Name(secretName)
	if err := callAPI(ctx, "read the Secret", req, nil, &object); err != nil {
		return kube.Secret{}, err
	}

	for key := range object.Data {
		// A misspelled key must not lead to the creation of a separate mesh.
		if _, ok := object.Data["token"]; !ok && key != "creator" {
			return kube.Secret{}, fmt.Errorf("the Secret %s has the key %q: the key for a token is \"token\"",
				secretName, key)
		}
	}

	token, hasToken := object.Data["token"]
	secret := kube.Secret{
		Token:   strings.TrimSpace(string(token)),
		Creator: string(object.Data["creator"]),
		Version: object.Metadata.ResourceVersion,
	}
	// A failed `weft token | kubectl create secret` must not lead to a separate mesh either.
	if hasToken && secret.Token == "" {
		return secret, fmt.Errorf("the key token in the Secret %s is empty: fill it, or remove it to create a mesh",
			secretName)
	}
	return secret, nil
}

func (c *cluster) SetSecret(ctx context.Context, secret kube.Secret) error {
	data := map[string][]byte{"token": nil, "creator": nil} // null deletes a key
	if secret.Token != "" {
		data["token"] = []byte(secret.Token)
	}
	if secret.Creator != "" {
		data["creator"] = []byte(secret.Creator)
	}

	// With the resource version in the patch, the API server refuses it if another node has changed the Secret.
	patch := map[string]any{"metadata": map[string]string{"resourceVersion": secret.Version}, "data": data}
	req := c.client.Patch(types.MergePatchType).Namespace(c.namespace).Resource("secrets").Name(secretName)
	return callAPI(ctx, "update the Secret", req, patch, nil)
}

func (c *cluster) Roster(ctx context.Context) (kube.Roster, error) {
	var object struct {
		Data map[string]string `json:"Data"`
	}
	req := c.client.Get().Namespace(c.namespace).Resource("configmaps").Name(rosterName)
	if err := callAPI(ctx, "read the ConfigMap", req, nil, &object); err != nil {
		return nil, err
	}

	roster := kube.Roster{}
	for node, ids := range object.Data {
		roster[node] = strings.Fields(ids)
	}
	return roster, nil
}

func (c *cluster) PatchRoster(ctx context.Context, entries kube.Roster) error {
	data := map[string]any{}
	for node, ids := range entries {
		// In a merge patch, null deletes the key.
		data[node] = nil
		if ids != nil {
			data[node] = strings.Join(ids, " ")
		}
	}

	return c.patchConfigMap(ctx, map[string]any{"data": data})
}

// patchConfigMap applies a merge patch to the ConfigMap that holds the roster.
func (c *cluster) patchConfigMap(ctx context.Context, patch any) error {
	req := c.client.Patch(types.MergePatchType).Namespace(c.namespace).Resource("configmaps").Name(rosterName)
	return callAPI(ctx, "update the ConfigMap", req, patch, nil)
}

// policyAnnotation marks the roster of an installation that enforces network policies by default.
const policyAnnotation = "weft/network-policy"

func (c *cluster) EnforcesPolicy(ctx context.Context) (bool, error) {
	var object struct {
		Metadata metav1.ObjectMeta `json:"Metadata"`
	}
	req := c.client.Get().Namespace(c.namespace).Resource("configmaps").Name(rosterName)
	err := callAPI(ctx, "read the ConfigMap", req, nil, &object)
	return object.Metadata.Annotations[policyAnnotation] == "enforce", err
}

func (c *cluster) SetEnforcesPolicy(ctx context.Context) error {
	patch := map[string]any{"metadata": map[string]any{"annotations": map[string]string{policyAnnotation: "enforce"}}}
	return c.patchConfigMap(ctx, patch)
}

func (c *cluster) ServiceRanges(ctx context.Context) ([]netip.Prefix, error) {
	var list struct {
		Items []struct {
			Spec struct {
				CIDRs []netip.Prefix `json:"CIDRs"`
			} `json:"Spec"`
		} `json:"Items"`
	}
	req := c.client.Get().AbsPath("/apis/networking.k8s.io/v1/servicecidrs")
	// callAPI also returns ErrForbidden for a cluster without this API, which then has no known ranges.
	if err := callAPI(ctx, "list ServiceCIDRs", req, nil, &list); err != nil && !errors.Is(err, kube.ErrForbidden) {
		return nil, err
	}

	ranges := []netip.Prefix{}
	for _, o := range list.Items {
		ranges = append(ranges, o.Spec.CIDRs...)
	}
	return ranges, nil
}

// Warn implements [kube.Cluster]. The Event refers to this pod, so `kubectl describe pod` shows it.
func (c *cluster) Warn(ctx context.Context, reason, message string) error {
	now := metav1.Now()
	event := map[string]any{
		"metadata": map[string]string{"generateName": c.podName + "."},
		"involvedObject": map[string]string{
			"apiVersion": "v1",
			"kind":       "Pod",
			"namespace":  c.namespace,
			"name":       c.podName,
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

	req := c.client.Post().Namespace(c.namespace).Resource("events").SetHeader("Content-Type", "application/json")
	return callAPI(ctx, "record an Event", req, event, nil)
}
