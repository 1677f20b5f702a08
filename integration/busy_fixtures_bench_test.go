package integration

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"testing"

	"weft/host/netns"
	"weft/internal/netlab"
)

// numberedAddrs returns the addresses with the numbers from first to end-1 in a /16. No two are adjacent, so weft
// cannot merge them into ranges.
func numberedAddrs(prefix string, first, end int) (addrs []string) {
	for i := first; i < end; i++ {
		addrs = append(addrs, fmt.Sprintf("%s.%d.%d", prefix, 100+i/100, 1+i%100*2))
	}
	return addrs
}

// addNamespaces creates bare network namespaces, which are much cheaper than netlab's workloads.
func addNamespaces(t *testing.T, h *netlab.Host, n int) {
	sh(t, h, fmt.Sprintf("seq -f 'netns add n%%g' 0 %d | ip -batch -", n-1))
}

func namespacePath(i int) string { return fmt.Sprint("/run/netns/n", i) }

// attachByCNI attaches a namespace by the route of the CNI and Podman plugins, and returns the workload's API path.
func attachByCNI(t *testing.T, h *netlab.Host, namespace int, request map[string]any) string {
	path := fmt.Sprintf("/workloads/cni:%s:eth0", request["name"])
	request["netns"] = namespacePath(namespace)
	err := h.Do(func() (err error) {
		request["nsid"], err = netns.ID(namespacePath(namespace))
		return err
	})
	if err == nil {
		err = apiOf(h)("POST", path, request)
	}
	if err != nil {
		t.Fatalf("%s: POST %s: %v", h.Name(), path, err)
	}
	return path
}

// addWorkloads attaches workloads named n0, n1 and so on to the network weft, and returns their API paths.
func addWorkloads(t *testing.T, h *netlab.Host, n int) (paths []string) {
	addNamespaces(t, h, n)
	for i := range n {
		paths = append(paths, attachByCNI(t, h, i, map[string]any{"network": "weft", "name": fmt.Sprint("n", i)}))
	}
	return paths
}

// addNetworks creates networks with one workload each. The workloads are named n0, n1 and so on.
func addNetworks(t *testing.T, h *netlab.Host, n int) {
	addNamespaces(t, h, n)
	for i := range n {
		attachByCNI(t, h, i, map[string]any{"network": fmt.Sprint("net", i), "named": true, "name": fmt.Sprint("n", i)})
	}
}

func dockerdPID(t *testing.T, h *netlab.Host) (pid int) {
	if _, err := fmt.Sscan(sh(t, h, "cat /run/docker.pid"), &pid); err != nil {
		t.Fatal(err)
	}
	return pid
}

// httpClientIn returns a client that connects from the namespaces of a host or workload, given its method Do.
func httpClientIn(t *testing.T, inside func(func() error) error) *http.Client {
	dial := func(_ context.Context, network, addr string) (conn net.Conn, err error) {
		err = inside(func() (err error) {
			conn, err = net.Dial(network, addr)
			return err
		})
		return conn, err
	}
	client := &http.Client{Transport: &http.Transport{DialContext: dial}}
	t.Cleanup(client.CloseIdleConnections)
	return client
}

// fetchAll reads a response to its end, and returns its header. A status other than 200 is an error.
func fetchAll(ctx context.Context, client *http.Client, url string) (http.Header, error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return nil, err
	}
	response, err := client.Do(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()

	if response.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("GET %s: %s", url, response.Status)
	}
	_, err = io.Copy(io.Discard, response.Body)
	return response.Header, err
}
