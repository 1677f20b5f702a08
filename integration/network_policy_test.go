package integration

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"net"
	"net/http"
	"os"
	"path"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"weft/internal/netlab"
)

// policyLab has the pods a and b in each of the namespaces x, y and z, and a Docker container. The test process opens
// their sockets itself, so a matrix of 168 connections costs little.
type policyLab struct {
	*deployment
	api   *http.Client
	token string
	ends  map[string]*policyEnd // xa, xb, ya, yb, za, zb and docker
	round int                   // of policies

	mu      sync.Mutex
	matrix  uint16          // numbers the matrices, so that a late packet is not attributed to the next one
	arrived map[string]bool // "SOURCE-IP TARGET PORT"
}

type policyEnd struct {
	pod
	sctp net.PacketConn // raw, because the kernel may lack SCTP
}

var policyPorts = []string{"tcp80", "tcp81", "udp80", "sctp80"}

// inNetworkOf runs f in the network namespace of a process.
func inNetworkOf(pid string, f func() error) error {
	return netlab.InNetNS("/proc/"+pid+"/ns/net", f)
}

const policyPod = `{apiVersion: v1, kind: Pod, metadata: {name: %[1]s, namespace: %[2]s, labels: {pod: %[1]s}}, spec: {
  nodeName: %[3]s, automountServiceAccountToken: false, containers: [{name: idle, image: "tools:1", imagePullPolicy: Never,
  ports: [{name: web, containerPort: %[4]d}, {name: dns, containerPort: 80, protocol: UDP}]}]}}`

func (w *deployment) newPolicyLab(t *testing.T) *policyLab {
	lab := &policyLab{deployment: w, ends: map[string]*policyEnd{}}
	certificate, err := os.ReadFile(w.dir + "/cert.pem")
	tokens, tokensErr := os.ReadFile(w.dir + "/tokens.csv")
	if err := errors.Join(err, tokensErr); err != nil {
		t.Fatal(err)
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(certificate)
	lab.token, _, _ = strings.Cut(string(tokens), ",")
	lab.api = &http.Client{
		Timeout: clusterWait,
		Transport: &http.Transport{
			TLSClientConfig: &tls.Config{RootCAs: roots},
			DialContext: func(ctx context.Context, network, addr string) (c net.Conn, err error) {
				err = w.nodes[0].Do(func() (err error) { c, err = new(net.Dialer).DialContext(ctx, network, addr); return err })
				return c, err
			},
		},
	}
	t.Cleanup(lab.api.CloseIdleConnections)

	var objects []string
	// The namespaces' names are quoted, because YAML reads y as true.
	for i, ns := range []string{"x", "y", "z"} {
		objects = append(objects,
			fmt.Sprintf(`{apiVersion: v1, kind: Namespace, metadata: {name: %q, labels: {ns: %[1]q}}}`, ns),
			fmt.Sprintf(policyPod, "a", `"`+ns+`"`, w.nodes[i%2].Name(), 80),
			fmt.Sprintf(policyPod, "b", `"`+ns+`"`, w.nodes[1-i%2].Name(), 81))
	}
	w.await(t, "apply", "-f", w.write(t, "matrix.yaml", "# pods\n"+strings.Join(objects, "\n---\n")))

	for _, name := range []string{"xa", "xb", "ya", "yb", "za", "zb"} {
		lab.ends[name] = &policyEnd{pod: w.podIn(t, name[:1], name[1:])}
	}
	pid := w.script(t, w.nodes[0], "docker inspect -f '{{.State.Pid}}' "+w.docker.name)
	lab.ends["docker"] = &policyEnd{ip: w.docker.addr, pid: pid}
	for name, e := range lab.ends {
		if err := inNetworkOf(e.pid, func() error { return lab.listen(t, name, e) }); err != nil {
			t.Fatal(err)
		}
	}
	return lab
}

// listen opens the ports of an end. UDP and SCTP packets start with the number of their matrix.
func (l *policyLab) listen(t *testing.T, name string, end *policyEnd) error {
	for _, port := range []string{":80", ":81"} {
		// The Docker container already runs a web server.
		if name == "docker" && port == ":80" {
			continue
		}
		listener, err := net.Listen("tcp4", port)
		if err != nil {
			return err
		}
		t.Cleanup(func() { listener.Close() })
		go func() {
			for c, err := listener.Accept(); err == nil; c, err = listener.Accept() {
				c.Close()
			}
		}()
	}

	for port, at := range map[string][2]string{"udp80": {"udp4", ":80"}, "sctp80": {"ip4:132", ""}} {
		c, err := net.ListenPacket(at[0], at[1])
		if err != nil {
			return err
		}
		t.Cleanup(func() { c.Close() })
		if port == "sctp80" {
			end.sctp = c
		}
		go func() {
			b := make([]byte, 100)
			for _, from, err := c.ReadFrom(b); err == nil; _, from, err = c.ReadFrom(b) {
				source, _, _ := strings.Cut(from.String(), ":")
				l.record(binary.BigEndian.Uint16(b), source+" "+name+" "+port)
			}
		}()
	}
	return nil
}

func (l *policyLab) record(matrix uint16, connection string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if matrix == l.matrix {
		l.arrived[connection] = true
	}
}

// probe starts a connection. It is recorded if it gets through.
func (l *policyLab) probe(ctx context.Context, matrix uint16, from *policyEnd, to, port string) error {
	target := l.ends[to].ip
	packet := binary.BigEndian.AppendUint16(nil, matrix)
	// The SCTP probe is an INIT chunk (RFC 9260, section 3.3.2).
	if port == "sctp80" {
		packet = append(packet, 0, 80, 0, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 20, 0, 0, 0, 1, 0, 1, 0, 0, 0, 1, 0, 1, 0, 0, 0, 0)
		binary.LittleEndian.PutUint32(packet[8:], crc32.Checksum(packet, crc32.MakeTable(crc32.Castagnoli)))
		_, err := from.sctp.WriteTo(packet, &net.IPAddr{IP: net.ParseIP(target)})
		return err
	}

	return inNetworkOf(from.pid, func() error {
		c, err := new(net.Dialer).DialContext(ctx, port[:3]+"4", target+":"+port[3:])
		if err != nil {
			return nil // the matrix shows it
		}
		defer c.Close()
		if port == "udp80" {
			_, err = c.Write(packet)
		} else {
			l.record(matrix, from.ip+" "+to+" "+port)
		}
		return err
	})
}

// expects evaluates an expectation: a list of "+ FROM TO PORT" and "- FROM TO PORT" with shell patterns, of which the
// last match decides. Everything else is allowed.
func expects(expectation, from, to, port string) bool {
	verdict := true
	for clause := range strings.SplitSeq(expectation, ",") {
		sign, pattern, _ := strings.Cut(strings.TrimSpace(clause), " ")
		if ok, _ := path.Match(pattern, from+" "+to+" "+port); ok {
			verdict = sign == "+"
		}
	}
	return verdict
}

// checkMatrix tries all connections at once. Those that must fail get as long as the others take, and a little more.
func (l *policyLab) checkMatrix(t *testing.T, expectation string) {
	t.Helper()
	l.mu.Lock()
	l.matrix, l.arrived = l.matrix+1, map[string]bool{}
	matrix := l.matrix
	l.mu.Unlock()

	ctx, cancel := context.WithCancel(t.Context())
	var probes sync.WaitGroup
	defer probes.Wait()
	defer cancel()

	// each calls f for the connections that should be allowed (or denied), and returns those that were not.
	each := func(want bool, f func(from *policyEnd, to, port string)) (wrong []string) {
		l.mu.Lock()
		defer l.mu.Unlock()
		for name, from := range l.ends {
			for to := range l.ends {
				for _, port := range policyPorts {
					if name == to || expects(expectation, name, to, port) != want {
						continue
					}
					f(from, to, port)
					if l.arrived[from.ip+" "+to+" "+port] != want {
						wrong = append(wrong, name+" "+to+" "+port)
					}
				}
			}
		}
		return slices.Sorted(slices.Values(wrong))
	}

	start := func(from *policyEnd, to, port string) {
		probes.Go(func() {
			if err := l.probe(ctx, matrix, from, to, port); err != nil {
				t.Error(err)
			}
		})
	}
	// UDP and SCTP probes are retransmitted, as TCP does by itself.
	resend := func(from *policyEnd, to, port string) {
		if !strings.HasPrefix(port, "tcp") && !l.arrived[from.ip+" "+to+" "+port] {
			start(from, to, port)
		}
	}

	each(false, start)
	each(true, start)
	eventually(t, time.Minute, "the allowed connections get through", func() error {
		if wrong := each(true, resend); len(wrong) > 0 {
			return fmt.Errorf("denied: %q", wrong)
		}
		return nil
	})

	<-time.After(50 * time.Millisecond)
	if wrong := each(false, func(*policyEnd, string, string) {}); len(wrong) > 0 {
		t.Errorf("not denied: %q", wrong)
	}
}

func (l *policyLab) request(t *testing.T, method, namespace, name, body string) {
	t.Helper()
	url := fmt.Sprintf("https://%v:6443/apis/networking.k8s.io/v1/namespaces/%s/networkpolicies%s",
		l.nodes[0].Addr(), namespace, name)
	req, err := http.NewRequestWithContext(t.Context(), method, url, strings.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	req.Header = http.Header{"Authorization": {"Bearer " + l.token}, "Content-Type": {"application/apply-patch+yaml"}}

	resp, err := l.api.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	text, _ := io.ReadAll(resp.Body)
	if resp.StatusCode > 299 {
		t.Fatalf("%s %s %s: %s", method, url, body, text)
	}
}

func (l *policyLab) apply(t *testing.T, namespace, name, spec string) {
	t.Helper()
	l.request(t, "PATCH", namespace, "/"+name+"?fieldManager=test", fmt.Sprintf(
		"apiVersion: networking.k8s.io/v1\nkind: NetworkPolicy\nmetadata: {name: %s}\nspec: {%s}", name, spec))
}

// setPolicies replaces all policies with "NAMESPACE: SPEC", in which $xa is the address of that pod. It then changes
// a policy that selects a pod on each node, and waits for that change, which arrives last.
func (l *policyLab) setPolicies(t *testing.T, policies ...string) {
	t.Helper()
	for _, namespace := range []string{"x", "y", "z"} {
		l.request(t, "DELETE", namespace, "", "")
	}
	for i, p := range policies {
		namespace, spec, _ := strings.Cut(os.Expand(p, func(name string) string { return l.ends[name].ip }), ": ")
		l.apply(t, namespace, fmt.Sprint("p", i), spec)
	}

	l.round++
	marker := fmt.Sprint(20000 + l.round)
	l.apply(t, "default", "marker", `podSelector: {matchExpressions: [{key: app, operator: In, values: [near, far]}]},
  ingress: [{from: [{ipBlock: {cidr: 0.0.0.0/0}}]}, {ports: [{port: `+marker+`}]}]`)
	for _, h := range l.nodes {
		answers(t, h, "dport "+marker, "nft", "list", "table", "inet", "weft-policy")
	}
}

// checkPolicies runs the table, and leaves the policies that checkPoliciesHold expects.
func (l *policyLab) checkPolicies(t *testing.T) {
	for _, tc := range policyCases {
		t.Run(tc.name, func(t *testing.T) {
			l.setPolicies(t, tc.policies...)
			l.checkMatrix(t, tc.expectation)
		})
	}

	t.Run("Services and probes", l.checkServices)
	t.Run("a new pod", l.checkNewPod)
	l.setPolicies(t, "x: "+selectB+`, ingress: [{from: [{`+selectA+`}]}]`, "y: "+selectA+", policyTypes: [Egress]")
	l.checkPoliciesHold(t)
	t.Run("diagnostics", l.checkDiagnostics)
	t.Run("multicast", l.checkMulticast)
}

func (l *policyLab) checkPoliciesHold(t *testing.T) {
	l.checkMatrix(t, "- * xb *, + xa xb *, - ya * *")
}

// checkLostState deletes the state file of node2, whose next router knows its pods only by their addresses.
func (l *policyLab) checkLostState(t *testing.T) {
	h := l.nodes[1]
	l.script(t, h, "rm /var/lib/weft/state.db")
	l.killAndAwait(t, routerPID(t, h))
	if log := podLogs(h, "weft-system"); !strings.Contains(log, "the state file is gone") {
		t.Fatalf("the router has not lost its state:\n%s", log)
	}

	// This waits until the node has compiled the policies again.
	l.setPolicies(t, "x: "+selectB+`, ingress: [{from: [{`+selectA+`}]}]`, "y: "+selectA+", policyTypes: [Egress]")
	l.checkPoliciesHold(t)
}

func (l *policyLab) checkServices(t *testing.T) {
	l.apply(t, "default", "client", `podSelector: {matchLabels: {app: client}}, policyTypes: [Ingress, Egress],
  ingress: [{from: [{podSelector: {matchLabels: {app: far}}}]}], egress: [{to: [{podSelector: {matchLabels: {app: far}}}]}]`)
	defer l.request(t, "DELETE", "default", "/client", "")
	l.setPolicies(t)

	answers(t, l.client, "^from "+l.client.ip+"$", httpGet("10.96.1.3/cgi-bin/client")...)
	answers(t, l.far, "^from "+l.far.ip+"$", httpGet("10.96.1.1/cgi-bin/client")...)
	// The node connects as the kubelet's probes do.
	answers(t, l.nodes[0], "^from ", httpGet(l.client.ip+"/cgi-bin/client")...)

	var all sync.WaitGroup
	node := l.nodes[0].Addr().String()
	for to, from := range map[string]runner{
		"10.96.1.2":                         l.client,
		l.outside.Addr().String() + ":8000": l.client,
		"10.96.1.1":                         l.near,
		node + ":30001":                     l.outside,
		node + ":8080":                      l.outside,
	} {
		all.Go(func() {
			if out, _, _ := from.Run("busybox", "timeout", "1", "busybox", "wget", "-qO-", to+"/cgi-bin/client"); out != "" {
				t.Errorf("%s responded with %q, want the connection denied", to, out)
			}
		})
	}
	all.Wait()
}

// checkNewPod creates a policy and a pod together. The policy must apply to the pod's first packets.
func (l *policyLab) checkNewPod(t *testing.T) {
	l.await(t, "apply", "-f", l.write(t, "new.yaml", fmt.Sprintf(`# a policy and its pod
{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: new, namespace: z}, spec: {
  podSelector: {matchLabels: {pod: new}}, policyTypes: [Egress], egress: [{to: [{ipBlock: {cidr: %[2]s/32}}]}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: new, namespace: z, labels: {pod: new}}, spec: {
  nodeName: node1, restartPolicy: Never, containers: [{name: new, image: "tools:1", imagePullPolicy: Never, command: [sh, -c,
  "echo denied=$(timeout 1 wget -qO- %[1]s/cgi-bin/client) allowed=$(wget -qO- %[2]s/cgi-bin/client)"]}]}}`,
		l.near.ip, l.far.ip)))

	var log string
	eventually(t, clusterWait, "the pod has tried both", func() error {
		log = podLogs(l.nodes[0], "z")
		if !strings.Contains(log, "allowed=") {
			return errors.New(log)
		}
		return nil
	})
	if !strings.Contains(log, "denied= allowed=from ") {
		t.Errorf("the new pod logged %q, want its first connections denied and allowed as the policy says", log)
	}
}

// checkDiagnostics runs doctor on node1, although both isolated pods are on node2.
func (l *policyLab) checkDiagnostics(t *testing.T) {
	refused := func(source, target, want string) {
		if out, _, err := l.nodes[0].Run(weft, "doctor", "--json", source, target); err == nil || !strings.Contains(out, want) {
			t.Errorf("weft doctor %s %s: %v; want a failure with %q:\n%s", source, target, err, want, out)
		}
	}
	refused("legacy", "b.x:80", "denied by NetworkPolicy: no ingress rule matches in x/p0")
	refused("a.y", "a.x:80/udp", "denied by NetworkPolicy: no egress rule matches in y/p1")
	do(t, l.nodes[0], "doctor", "a.x", "b.x:80")
	answers(t, l.nodes[1], `legacy.*b\.x.*`, weft, "denied")
}

// checkMulticast sends to the all-hosts group and the broadcast address from pods on both nodes.
func (l *policyLab) checkMulticast(t *testing.T) {
	l.mu.Lock()
	l.matrix, l.arrived = l.matrix+1, map[string]bool{}
	packet := binary.BigEndian.AppendUint16(nil, l.matrix)
	l.mu.Unlock()

	got := func(from, to string) bool {
		l.mu.Lock()
		defer l.mu.Unlock()
		return l.arrived[l.ends[from].ip+" "+to+" udp80"]
	}

	eventually(t, time.Minute, "pods without policies receive multicast and broadcast", func() (err error) {
		for _, from := range []string{"ya", "za", "zb"} {
			for _, group := range []string{"224.0.0.1:80", "10.47.255.255:80"} {
				err = errors.Join(err, inNetworkOf(l.ends[from].pid, func() error {
					c, err := net.Dial("udp4", group)
					if err == nil {
						defer c.Close()
						_, err = c.Write(packet)
					}
					return err
				}))
			}
		}
		if !got("za", "zb") || !got("zb", "za") || !got("zb", "ya") {
			return errors.Join(err, errors.New("not yet"))
		}
		return err
	})

	for _, pair := range [][2]string{{"za", "xb"}, {"zb", "xb"}, {"ya", "za"}, {"ya", "zb"}} {
		if got(pair[0], pair[1]) {
			t.Errorf("multicast from %s reaches %s, want it denied", pair[0], pair[1])
		}
	}
}
