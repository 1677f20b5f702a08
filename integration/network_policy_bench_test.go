package integration

import (
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"runtime"
	"slices"
	"testing"
	"time"

	"weft/dev/testenv"
	"weft/internal/netlab"
	"weft/platform/kube/netpol"
)

// benchCluster returns a cluster with five pods per policy, in namespaces of 100 pods. Each policy isolates one
// application in both directions. The node has 110 of the pods, and the first two have the given addresses.
func benchCluster(t *testing.T, policies int, client, server string) netpol.Input {
	input := netpol.Input{Node: "here", Local: map[string][]netip.Addr{}}
	decode := func(into any, format string, args ...any) {
		if err := json.Unmarshal(fmt.Appendf(nil, format, args...), into); err != nil {
			t.Fatal(err)
		}
	}

	for i := range policies / 20 {
		input.Namespaces = append(input.Namespaces, new(netpol.Namespace))
		decode(input.Namespaces[i], `{"metadata":{"name":"ns%d","labels":{"team":"%d"}}}`, i, i%10)
	}

	for i := range policies {
		input.Policies = append(input.Policies, new(netpol.Policy))
		decode(input.Policies[i], `{"metadata":{"namespace":"ns%d","name":"p%d"},"spec":{"policyTypes":["Ingress","Egress"],
			"podSelector":{"matchLabels":{"app":"%[2]d"}},
			"ingress":[{"from":[{"podSelector":{"matchLabels":{"app":"%d"}}}],"ports":[{"port":"web"}]},
				{"from":[{"namespaceSelector":{"matchLabels":{"team":"%d"}}}],"ports":[{"port":7000,"endPort":7100}]}],
			"egress":[{"to":[{"namespaceSelector":{}}],"ports":[{"port":53,"protocol":"UDP"},{"port":8080}]},
				{"to":[{"ipBlock":{"cidr":"0.0.0.0/0","except":["10.0.0.0/8"]}}],"ports":[{"port":443}]}]}}`,
			i/20, i%20, (i+19)%20, i%10)
	}

	for i, pods := 0, 5*policies; i < pods; i++ {
		p, addr, node := new(netpol.Pod), netip.AddrFrom4([4]byte{10, 40, byte(i >> 8), byte(i)}).String(), "there"
		if i < 2 {
			addr = []string{client, server}[i]
		}
		if i < 2 || (i%(pods/108) == 2 && len(input.Local) < 110) {
			node = "here"
		}
		decode(p, `{"metadata":{"namespace":"ns%d","name":"pod%d","uid":"%[2]d","labels":{"app":"%d"}},"spec":{"nodeName":%q,
			"containers":[{"ports":[{"name":"web","containerPort":8080}]}]},"status":{"podIPs":[{"ip":%q}]}}`,
			i/100, i, i%20, node, addr)
		input.Pods = append(input.Pods, p)
		if node == "here" {
			input.Local[p.Key()] = []netip.Addr{p.Addr}
		}
	}
	return input
}

// attachBenchPod attaches a pod of benchCluster through the CNI plugin, because policies select a pod by its UID.
func attachBenchPod(t *testing.T, h *netlab.Host, i int) *workload {
	w, err := h.Workload(fmt.Sprint("pod", i))
	if err != nil {
		t.Fatal(err)
	}
	call := podCall(w)
	call.args = fmt.Sprintf("K8S_POD_NAMESPACE=ns0;K8S_POD_NAME=pod%d;K8S_POD_UID=%[1]d", i)
	return &workload{Workload: w, host: h, addr: call.expect(t, h, "ADD", 0).addr()}
}

// applyPolicies does what weft-kube does after a change, and returns the time that it took and the size of the rules.
func applyPolicies(t *testing.T, h *netlab.Host, input netpol.Input) (took time.Duration, size int) {
	began := time.Now()
	compiled, _ := netpol.Compile(input)
	content, err := json.Marshal(compiled)
	if err == nil {
		err = h.WriteFile("/run/weft/network-policy.json", content, 0o600)
	}
	if err == nil {
		err = apiOf(h)("POST", "/network-policy", nil)
	}
	if err != nil {
		t.Fatal(err)
	}
	return time.Since(began).Round(time.Millisecond), len(content)
}

func liveHeap() int {
	var m runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&m)
	return int(m.HeapAlloc)
}

// TestPolicyBench measures network policies on one node with a real router: see `make bench-policy`.
func TestPolicyBench(t *testing.T) {
	testenv.Bench(t, "bench-policy")
	h := newHosts(t, newLab(t), netlab.HostOptions{}, "node")[0]
	do(t, h, "launch", "--node")
	client, server := attachBenchPod(t, h, 0), attachBenchPod(t, h, 1)

	t.Log("policies | pods | objects, KiB | rules, KiB | first load | a pod's labels change | a policy changes")
	var input netpol.Input
	for _, policies := range []int{250, 500, 2000, 1000} {
		input = netpol.Input{}
		applyPolicies(t, h, input)
		before := liveHeap()
		input = benchCluster(t, policies, client.addr, server.addr)
		objects := liveHeap() - before
		first, size := applyPolicies(t, h, input)

		var pod, policy []time.Duration
		for i := range 5 {
			input.Pods[20*(i%4+1)].Labels["app"] = []string{"other", "0"}[i/4]
			took, _ := applyPolicies(t, h, input)
			pod = append(pod, took)
			input.Policies[1].Spec.Ingress[1].From[0].NamespaceSelector.MatchLabels["team"] = fmt.Sprint(i + 2)
			took, _ = applyPolicies(t, h, input)
			policy = append(policy, took)
		}
		t.Logf("%d | %d | %d | %d | %v | %v | %v",
			policies, len(input.Pods), objects>>10, size>>10, first, slices.Max(pod), slices.Max(policy))
	}

	var listener net.Listener
	if err := server.Do(func() (err error) { listener, err = net.Listen("tcp4", ":8080"); return err }); err != nil {
		t.Fatal(err)
	}
	defer listener.Close()

	var ratios []float64
	for range 15 {
		applyPolicies(t, h, netpol.Input{})
		without := connectCost(t, client, listener, server.addr+":8080")
		applyPolicies(t, h, input)
		ratios = append(ratios, connectCost(t, client, listener, server.addr+":8080")/without)
	}
	slices.Sort(ratios)
	t.Logf("time to connect with 1,000 policies, relative to none: median %.3f, quartiles %.3f and %.3f",
		ratios[7], ratios[3], ratios[11])
}

// connectCost returns the median time to connect, as a multiple of that over the workload's loopback interface. The two
// alternate, which cancels out changes in the machine's speed.
func connectCost(t *testing.T, from *workload, listener net.Listener, to string) float64 {
	connect := func(listener net.Listener, to string) (time.Duration, error) {
		began := time.Now()
		c, err := net.DialTimeout("tcp4", to, time.Minute)
		took := time.Since(began)
		if err != nil {
			return 0, err
		}
		defer c.Close()
		// TIME_WAIT would slow down later rounds.
		_ = c.(*net.TCPConn).SetLinger(0)
		accepted, err := listener.Accept()
		if err != nil {
			return 0, err
		}
		return took, errors.Join(c.Close(), accepted.Close())
	}

	mesh, local := make([]time.Duration, 1000), make([]time.Duration, 1000)
	if err := from.Do(func() error {
		loopback, err := net.Listen("tcp4", "127.0.0.1:0")
		if err != nil {
			return err
		}
		defer loopback.Close()
		for i := 0; i < len(mesh) && err == nil; i++ {
			if mesh[i], err = connect(listener, to); err == nil {
				local[i], err = connect(loopback, loopback.Addr().String())
			}
		}
		return err
	}); err != nil {
		t.Fatal(err)
	}

	slices.Sort(mesh)
	slices.Sort(local)
	return float64(mesh[len(mesh)/2]) / float64(local[len(local)/2])
}
