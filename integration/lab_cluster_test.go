package integration

import (
	"crypto/rand"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"weft/internal/netlab"
)

const (
	clusterDNS = "10.96.0.10"
	podRange   = "10.32.0.0/12"
	// clusterWait bounds every wait for Kubernetes, whose components retry with backoffs of their own.
	clusterWait = 2 * time.Minute
)

// cluster is a real Kubernetes cluster without a pod network.
type cluster struct {
	control *netlab.Host // runs the control plane and Docker; it is the first node, except in a managed cluster
	nodes   []*netlab.Host
	outside *netlab.Host // the nodes' default gateway, which forwards nothing
	lab     *netlab.Lab
	bin     string // the Kubernetes programs
	dir     string // keys, configuration and images, which all hosts see
	clusterOptions
}

type clusterOptions struct {
	proxyMode     string // of kube-proxy
	misconfigured bool   // the second node lacks portmap, and its kube-proxy has the wrong pod range
	dualStack     bool   // nodes, Services and pods also have IPv6
	managed       bool   // the control plane is not on a node
	uninstalls    bool   // namespaces can be deleted, which needs another controller
}

// underlayIPv6 returns the IPv6 address of a dual-stack cluster's host.
func underlayIPv6(h *netlab.Host) string { return fmt.Sprint("2001:db8:48::", h.Addr().As4()[3]) }

// withIPv6 appends the IPv6 part of a setting in a dual-stack cluster.
func (c *cluster) withIPv6(ipv4, ipv6 string) string {
	if !c.dualStack {
		return ipv4
	}
	return ipv4 + "," + ipv6
}

// newCluster starts two nodes, and loads the images weft:latest and tools:1.
func newCluster(t *testing.T, opts clusterOptions) *cluster {
	t.Helper()
	netlab.Require(t, "root", "docker", "go", "openssl", "iptables", "nft", "dig", "containerd")

	c := &cluster{bin: condaBin(t, "kubernetes"), clusterOptions: opts}
	c.lab = newLab(t)
	c.dir = filepath.Join(c.lab.Dir(), "cluster")
	c.nodes = append(newHosts(t, c.lab, netlab.HostOptions{Docker: !c.managed}, "node1"),
		newHosts(t, c.lab, netlab.HostOptions{}, "node2")...)
	c.outside = newHosts(t, c.lab, netlab.HostOptions{}, "outside")[0]
	c.control = c.nodes[0]
	if c.managed {
		c.control = newHosts(t, c.lab, netlab.HostOptions{Docker: true}, "control")[0]
	}
	t.Cleanup(func() {
		if t.Failed() {
			c.printState(t)
		}
	})

	if c.dualStack {
		for _, h := range c.lab.Hosts() {
			c.script(t, h, "sysctl -w net.ipv6.conf.eth0.disable_ipv6=0; ip addr add "+underlayIPv6(h)+"/64 dev eth0 nodad")
		}
		for _, h := range c.nodes {
			c.script(t, h, "ip -6 route add default via "+underlayIPv6(c.outside)+"; sysctl -w net.ipv6.conf.all.forwarding=1")
		}
	}

	c.buildImages(t)
	c.startControlPlane(t)
	for _, h := range c.nodes {
		c.isolate(t, h)
		c.startRuntime(t, h)
	}
	c.await(t, "get", "--raw", "/readyz")
	c.startControllers(t)

	for i, h := range c.nodes {
		var proxyFlags []string
		if i == 1 && c.misconfigured {
			proxyFlags = []string{"--config", c.configureProxy(t, "10.42.0.0/16")}
			c.script(t, h, "rm "+otherCNIDir+"/bin/portmap")
		}
		c.startKubelet(t, h)
		c.await(t, "get", "node", h.Name())
		c.startProxy(t, h, podRange, proxyFlags...)
	}
	return c
}

// startProxy starts kube-proxy with the given pod range.
func (c *cluster) startProxy(t *testing.T, h *netlab.Host, cidr string, flags ...string) {
	t.Helper()
	// The size of the conntrack table is shared with the machine: 0 leaves it alone.
	flags = append(flags, "--kubeconfig", c.dir+"/kubeconfig", "--proxy-mode", c.proxyMode,
		"--cluster-cidr", c.withIPv6(cidr, "fd00::/8"), "--conntrack-max-per-core", "0", "--oom-score-adj", "0")

	// Without this flag, kube-proxy blocks in a select on two nil channels. The Go runtime holds no lock there, and
	// crashes with "shrinkstack at bad time" if the garbage collector preempts the goroutine just as it parks.
	flags = append(flags, "--bind-address-hard-fail")
	c.start(t, h, "kube-proxy", flags...)
}

// configureProxy writes a file for kube-proxy's --config, which overrides its flags, and returns the path. kube-proxy
// restarts when the file changes.
func (c *cluster) configureProxy(t *testing.T, cidr string) string {
	t.Helper()
	return c.write(t, "kube-proxy.yaml", fmt.Sprintf(`apiVersion: kubeproxy.config.k8s.io/v1alpha1
kind: KubeProxyConfiguration
clientConnection: {kubeconfig: %s/kubeconfig}
mode: %s
clusterCIDR: %s
conntrack: {maxPerCore: 0}
oomScoreAdj: 0
bindAddressHardFail: true
`, c.dir, c.proxyMode, c.withIPv6(cidr, "fd00::/8")))
}

// script runs a shell script on a host, and returns its trimmed output.
func (c *cluster) script(t *testing.T, h *netlab.Host, script string) string {
	t.Helper()
	out, _, err := h.Run("sh", "-ec", script)
	if err != nil {
		t.Fatal(err)
	}
	return strings.TrimSpace(out)
}

// write creates a file in c.dir and returns its path.
func (c *cluster) write(t *testing.T, name, text string) string {
	t.Helper()
	path := filepath.Join(c.dir, name)
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// start starts a Kubernetes program. It is restarted a few times, because these programs exit if their startup is
// slow. Debian's directories come first, so that its containerd does not find the shim of a newer Docker.
func (c *cluster) start(t *testing.T, h *netlab.Host, program string, args ...string) {
	t.Helper()
	command := []string{
		"env", "PATH=" + netlab.DebianDockerDir + ":/usr/sbin:/usr/bin:/sbin:/bin:" + c.bin,
		"sh", "-c", `for try in 1 2 3 4 5; do "$@" && exit; done`, "sh", program,
	}
	// These programs come from c.bin, even if the machine has its own.
	if program == "etcd" || strings.HasPrefix(program, "kube") {
		command[len(command)-1] = filepath.Join(c.bin, program)
	}
	if _, err := h.Start(program, append(command, args...)...); err != nil {
		t.Fatal(err)
	}
}

// buildImages builds weft's image as `make image` does, and an image with busybox and CoreDNS for all other pods.
func (c *cluster) buildImages(t *testing.T) {
	t.Helper()
	c.write(t, "tools/Dockerfile", "FROM busybox\nCOPY root /\nCMD [\"sleep\", \"1d\"]\n")
	c.write(t, "tools/root/www/cgi-bin/client", "#!/bin/sh\nprintf 'Content-Type: text/plain\\r\\n\\r\\n'\necho from $REMOTE_ADDR\n")
	c.write(t, "tools/root/www/large", strings.Repeat("x", 1_000_000))
	if out, err := command("..", "go", "build", "-trimpath", "-ldflags", "-s -w",
		"-o", c.dir+"/weft/bin/weft-kube", "./cmd/weft-kube"); err != nil {
		t.Fatalf("build weft-kube: %v\n%s", err, out)
	}

	root, err := filepath.Abs("..")
	if err != nil {
		t.Fatal(err)
	}
	if err := c.control.ImportImage("busybox"); err != nil {
		t.Fatal(err)
	}
	for _, script := range []string{
		fmt.Sprintf("cp %s weft/bin/weft; cp %[2]s/Dockerfile %[2]s/.dockerignore weft", weft, root),
		"cp " + c.bin + "/coredns tools/root; chmod -R a+rx tools/root",
		"docker build --target binary -t weft:latest weft",
		"docker build -t tools:1 tools",
		"docker save -o images.tar weft:latest tools:1",
	} {
		c.script(t, c.control, "cd "+c.dir+"; "+script)
	}
}

// startControlPlane starts etcd and the API server. All components share one key and an administrator's token, but
// service accounts are subject to RBAC.
func (c *cluster) startControlPlane(t *testing.T) {
	t.Helper()
	h, token := c.control, rand.Text()
	c.script(t, h, fmt.Sprintf("cd %s; openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=test "+
		"-addext subjectAltName=IP:%v,IP:10.96.0.1 -keyout key.pem -out cert.pem; openssl pkey -in key.pem -pubout -out public.pem",
		c.dir, h.Addr()))
	c.write(t, "kubeconfig", fmt.Sprintf(`apiVersion: v1
kind: Config
clusters:
  - name: test
    cluster: {server: "https://%v:6443", certificate-authority: cert.pem}
users:
  - name: test
    user: {token: %s}
contexts:
  - name: test
    context: {cluster: test, user: test}
current-context: test
`, h.Addr(), token))

	c.start(t, h, "etcd", "--data-dir", "/run/etcd")
	c.start(t, h, "kube-apiserver",
		"--etcd-servers", "http://127.0.0.1:2379",
		"--advertise-address", h.Addr().String(),
		"--tls-cert-file", c.dir+"/cert.pem",
		"--tls-private-key-file", c.dir+"/key.pem",
		"--token-auth-file", c.write(t, "tokens.csv", token+",admin,admin,system:masters\n"),
		"--authorization-mode", "RBAC",
		"--allow-privileged",
		"--service-cluster-ip-range", c.withIPv6("10.96.0.0/16", "2001:db8:96::/112"),
		"--service-account-issuer", "https://kubernetes.default.svc",
		"--service-account-key-file", c.dir+"/public.pem",
		"--service-account-signing-key-file", c.dir+"/key.pem",
		"--kubelet-preferred-address-types", "InternalIP")
}

func (c *cluster) startControllers(t *testing.T) {
	t.Helper()
	common := []string{"--kubeconfig", c.dir + "/kubeconfig", "--leader-elect=false", "--secure-port", "0"}
	c.start(t, c.control, "kube-scheduler", common...)
	if c.uninstalls {
		common = append(common, "--controllers", "namespace-controller")
	}
	c.start(t, c.control, "kube-controller-manager", append(common,
		"--controllers", "daemonset-controller,endpointslice-controller,node-lifecycle-controller,"+
			"pod-garbage-collector-controller,root-ca-certificate-publisher-controller,serviceaccount-controller",
		"--node-monitor-grace-period", "10m", // a busy machine is not a failed node
		"--root-ca-file", c.dir+"/cert.pem",
		"--flex-volume-plugin-dir", "/run/flex")...)
}

// isolate keeps a node from changing the machine, with which lab hosts share /opt, /var/log and global sysctls.
func (c *cluster) isolate(t *testing.T, h *netlab.Host) {
	t.Helper()
	for _, dir := range []string{"/opt", "/var/log", "/var/lib/kubelet", "/var/lib/containerd", "/etc/cni/net.d"} {
		c.script(t, h, fmt.Sprintf("mkdir -p %[1]s; mount -t tmpfs tmpfs %[1]s", dir))
	}
	// With protectKernelDefaults, the kubelet only reads these sysctls, so bind-mount files with the values it
	// expects.
	for name, value := range map[string]int{
		"vm/overcommit_memory":      1,
		"vm/panic_on_oom":           0,
		"kernel/panic":              10,
		"kernel/panic_on_oops":      1,
		"kernel/keys/root_maxkeys":  1_000_000,
		"kernel/keys/root_maxbytes": 25_000_000,
	} {
		file := c.write(t, h.Name()+"/sysctl/"+name, fmt.Sprintln(value))
		c.script(t, h, "mount --bind "+file+" /proc/sys/"+name)
	}
}

// otherCNIDir holds the CNI directories of the second node, which weft's manifest does not mount.
const otherCNIDir = "/var/lib/containerd/cni"

// startRuntime prepares a node as kubeadm expects it, and starts containerd. As in k3s, the plugins are absolute links.
func (c *cluster) startRuntime(t *testing.T, h *netlab.Host) {
	t.Helper()
	bin, conf := "/opt/cni/bin", "/etc/cni/net.d"
	if h != c.nodes[0] {
		bin, conf = otherCNIDir+"/bin", otherCNIDir+"/net.d"
	}
	c.script(t, h, fmt.Sprintf(`ip route add default via %v
		sysctl -w net.ipv4.ip_forward=1 net.bridge.bridge-nf-call-iptables=1
		mkdir -p /opt/plugins %[3]s
		cp %[2]s/../lib/cni/loopback %[2]s/../lib/cni/portmap /opt/plugins
		ln -s /opt/plugins/* %[3]s`, c.outside.Addr(), c.bin, bin))

	c.start(t, h, "containerd", "--config", c.write(t, h.Name()+"/containerd.toml", `version = 2
[plugins."io.containerd.grpc.v1.cri"]
  sandbox_image = "docker.io/library/tools:1"
  restrict_oom_score_adj = true # lab hosts may lack CAP_SYS_RESOURCE
[plugins."io.containerd.grpc.v1.cri".cni]
  bin_dir = "`+bin+`"
  conf_dir = "`+conf+`"
`))
	eventually(t, clusterWait, h.Name()+" loads the images", func() error {
		_, _, err := h.Run("ctr", "-n", "k8s.io", "images", "import", c.dir+"/images.tar")
		return err
	})
}

func (c *cluster) startKubelet(t *testing.T, h *netlab.Host) {
	t.Helper()
	// The lab finds a host's containers by this parent cgroup.
	cgroup := fmt.Sprintf("/weft-netlab-%s/%s/kubelet", c.lab.ID(), h.Name())
	c.script(t, h, "for mount in $(findmnt -n -l -o TARGET -t cgroup,cgroup2); do mkdir -p $mount"+cgroup+"; done")

	config := c.write(t, h.Name()+"/kubelet.yaml", fmt.Sprintf(`apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
protectKernelDefaults: true
oomScoreAdj: 0
volumePluginDir: /run/flex
cgroupDriver: cgroupfs
cgroupRoot: %s
failCgroupV1: false
failSwapOn: false
evictionHard:
  memory.available: 1Mi
imageGCHighThresholdPercent: 100
clusterDNS: [%s]
clusterDomain: cluster.local
tlsCertFile: %[3]s/cert.pem
tlsPrivateKeyFile: %[3]s/key.pem
authentication:
  anonymous: {enabled: true}
  webhook: {enabled: false}
authorization:
  mode: AlwaysAllow
`, cgroup, clusterDNS, c.dir))
	c.start(t, h, "kubelet", "--config", config, "--kubeconfig", c.dir+"/kubeconfig",
		"--node-ip", c.withIPv6(h.Addr().String(), underlayIPv6(h)))
}

func (c *cluster) kubectl(args ...string) (string, error) {
	common := []string{c.bin + "/kubectl", "--kubeconfig", c.dir + "/kubeconfig", "--cache-dir", c.dir + "/cache"}
	out, _, err := c.control.Run(append(common, args...)...)
	return strings.TrimSpace(out), err
}

// await runs kubectl until it succeeds, and returns its output.
func (c *cluster) await(t *testing.T, args ...string) (out string) {
	t.Helper()
	// The retries are paced, because kubectl is expensive.
	retry := time.NewTicker(500 * time.Millisecond)
	defer retry.Stop()
	eventually(t, clusterWait, "kubectl "+strings.Join(args, " "), func() (err error) {
		if out, err = c.kubectl(args...); err != nil {
			<-retry.C
		}
		return err
	})
	return out
}

// installWeft applies the manifest as the guides do, and waits until the nodes are in one mesh.
func (c *cluster) installWeft(t *testing.T) {
	t.Helper()
	manifest, err := filepath.Abs("../packaging/kubernetes.yaml")
	if err != nil {
		t.Fatal(err)
	}

	c.await(t, "apply", "-f", manifest)
	if c.dualStack {
		c.await(t, "-n", "weft-system", "set", "env", "daemonset/weft", "WEFT_IPV6=true")
	}
	c.await(t, "wait", "--for", "condition=Ready", "node", "--all")
	c.await(t, "-n", "weft-system", "rollout", "status", "--timeout", "30s", "daemonset/weft")
	waitPeers(t, c.nodes...)
}

// pod is a running pod with one container.
type pod struct {
	node *netlab.Host
	ip   string
	pid  string // of its container
}

// pod waits until a pod in the default namespace is ready.
func (c *cluster) pod(t *testing.T, name string) pod {
	t.Helper()
	return c.podIn(t, "default", name)
}

func (c *cluster) podIn(t *testing.T, namespace, name string) pod {
	t.Helper()
	var object struct {
		Spec   struct{ NodeName string }
		Status struct {
			PodIP             string
			ContainerStatuses []struct{ ContainerID string }
		}
	}
	out := c.await(t, "-n", namespace, "wait", "--for", "condition=Ready", "pod", name, "-o", "json")
	if err := json.Unmarshal([]byte(out), &object); err != nil {
		t.Fatal(err)
	}

	p := pod{ip: object.Status.PodIP}
	for _, h := range c.nodes {
		if h.Name() == object.Spec.NodeName {
			p.node = h
		}
	}
	id := strings.TrimPrefix(object.Status.ContainerStatuses[0].ContainerID, "containerd://")
	p.pid = c.script(t, p.node, "cat /run/containerd/io.containerd.runtime.v2.task/k8s.io/"+id+"/init.pid")
	return p
}

// Run runs a program of the pod's image in the pod. It is much cheaper than `kubectl exec`.
func (p pod) Run(args ...string) (stdout, stderr string, err error) {
	return p.node.Run(append([]string{"nsenter", "-t", p.pid, "-m", "-n", "-u", "env", "PATH=/bin"}, args...)...)
}

// podLogs returns the logs of a node's pods in a namespace, including those of containers that have exited.
func podLogs(h *netlab.Host, namespace string) string {
	out, _, _ := h.Run("sh", "-c", "tail -v -n 1000 /var/log/pods/"+namespace+"_*/*/*.log")
	return out
}

func (c *cluster) printState(t *testing.T) {
	out, err := c.kubectl("--request-timeout", "20s", "get", "nodes,pods,endpointslices,events", "-A", "-o", "wide")
	t.Logf("---- cluster: %v\n%s", err, out)
	for _, h := range c.nodes {
		t.Logf("---- %s: pods\n%s", h.Name(), tail(podLogs(h, "*"), 16000))
	}
}
