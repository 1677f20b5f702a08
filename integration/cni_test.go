package integration

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"math/rand/v2"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	gocmp "github.com/google/go-cmp/cmp"

	"weft/dev/testenv"
	"weft/internal/netlab"
)

// cniCall is one call of a CNI plugin, as a container runtime makes it.
type cniCall struct {
	plugin string // default: weft
	id     string
	netns  string
	ifname string // default: eth0
	args   string
	conf   map[string]any // overrides the fields of a minimal configuration
}

// cniReply is a result or an error.
type cniReply struct {
	Code       int
	Msg        string
	Version    string `json:"cniVersion"`
	Interfaces []struct{ Name, Mac, Sandbox string }
	IPs        []struct{ Version, Address, Gateway string }
	Routes     []struct{ Dst string }
	raw        json.RawMessage
}

func (r cniReply) addr() string { return strings.Split(r.IPs[0].Address, "/")[0] }

// podCall returns the call for a pod in the namespace "default".
func podCall(w *netlab.Workload) cniCall {
	return cniCall{
		id:    fmt.Sprintf("%x%064d", w.Name(), 0)[:64],
		netns: w.NetNSPath(),
		args:  "IgnoreUnknown=1;K8S_POD_NAMESPACE=default;K8S_POD_NAME=" + w.Name(),
	}
}

func (c cniCall) with(key string, value any) cniCall {
	conf := map[string]any{key: value}
	for k, v := range c.conf {
		if k != key {
			conf[k] = v
		}
	}
	c.conf = conf
	return c
}

func (c cniCall) run(t *testing.T, h *netlab.Host, verb string) (reply cniReply) {
	t.Helper()
	conf := map[string]any{"cniVersion": "1.1.0", "name": "weft", "type": "weft"}
	maps.Copy(conf, c.conf)
	in, _ := json.Marshal(conf)

	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	plugin := cmp.Or(c.plugin, weft)
	cmd := h.Command(ctx, plugin)
	cmd.Env = append(cmd.Env, "CNI_COMMAND="+verb, "CNI_CONTAINERID="+c.id, "CNI_NETNS="+c.netns,
		"CNI_IFNAME="+cmp.Or(c.ifname, "eth0"), "CNI_ARGS="+c.args, "CNI_PATH="+filepath.Dir(plugin))
	var out, stderr bytes.Buffer
	cmd.Stdin, cmd.Stdout, cmd.Stderr = bytes.NewReader(in), &out, &stderr

	err := cmd.Run()
	reply.raw = out.Bytes()
	if (out.Len() > 0 && json.Unmarshal(reply.raw, &reply) != nil) || (err != nil) != (reply.Code != 0) {
		t.Fatalf("%s %s: %v\n%s%s", verb, c.id, err, &out, &stderr)
	}
	return reply
}

// expect makes a call that must return an error code, or 0 for success.
func (c cniCall) expect(t *testing.T, h *netlab.Host, verb string, code int) cniReply {
	t.Helper()
	r := c.run(t, h, verb)
	if r.Code != code {
		t.Fatalf("%s %+v: want code %d, got %s", verb, c, code, r.raw)
	}
	return r
}

func newPod(t *testing.T, h *netlab.Host, name string) *workload {
	t.Helper()
	w, err := h.Workload(name)
	if err == nil {
		err = w.SetResolvConf("nameserver 169.254.53.1\nsearch weft.local\n")
	}
	if err != nil {
		t.Fatal(err)
	}
	return &workload{Workload: w, host: h}
}

// cniOutput runs a command that must succeed on a host or in a workload.
func cniOutput(t *testing.T, in interface {
	Run(...string) (string, string, error)
}, args ...string,
) string {
	t.Helper()
	out, stderr, err := in.Run(args...)
	if err != nil {
		t.Fatalf("%s: %v\n%s%s", strings.Join(args, " "), err, out, stderr)
	}
	return out
}

// awaitAttached waits until a host has exactly the attachments with these names, apart from its own reservations.
func awaitAttached(t *testing.T, h *netlab.Host, want ...string) {
	t.Helper()
	eventually(t, 30*time.Second, fmt.Sprintf("only %v are attached", want), func() error {
		r, err := reportOf(h)
		var got []string
		for _, a := range r.Attachments {
			if !strings.HasPrefix(a.Container, "held:") {
				got = append(got, cmp.Or(a.Name, a.Container))
			}
		}
		slices.Sort(got)
		if err == nil && !slices.Equal(got, want) {
			return fmt.Errorf("got %v", got)
		}
		return err
	})
}

// referencePlugins returns the directory of the CNI project's plugins.
func referencePlugins(t *testing.T) string {
	return filepath.Join(condaBin(t, "kubernetes"), "../lib/cni")
}

// TestCNI covers the plugin's commands on a mesh of two hosts.
//
//weft:stage kernel-features
func TestCNI(t *testing.T) {
	netlab.Require(t, "busybox", "dig")
	lab := newLab(t)
	hs := newHosts(t, lab, netlab.HostOptions{}, "host1", "host2")
	h := hs[0]
	web := newPod(t, h, "web")
	call := podCall(web.Workload)

	call.expect(t, h, "STATUS", 50)
	call.expect(t, h, "ADD", 11)
	call.expect(t, h, "DEL", 0)

	launchMesh(t, hs)
	waitPeers(t, hs...)
	call.expect(t, h, "STATUS", 0)
	other := attachWorkload(t, hs[1], "other")

	added := call.expect(t, h, "ADD", 0)
	in := added.Interfaces[1]
	if in.Name != "eth0" {
		t.Errorf("the interface of ADD = %q, want \"eth0\"", in.Name)
	}
	if in.Sandbox != call.netns {
		t.Errorf("the namespace of ADD = %v, want %v", in.Sandbox, call.netns)
	}
	if len(added.Routes) != 1 {
		t.Errorf("the routes of ADD = %+v, want one", added.Routes)
	}
	if link := cniOutput(t, web, "ip", "addr", "show", "eth0"); !strings.Contains(link, in.Mac) {
		t.Errorf("ADD returned the MAC address %s, but the interface is:\n%s", in.Mac, link)
	}
	resolves(t, hs[1], 20*time.Second, "web.default.weft.local", added.addr())
	resolves(t, h, 20*time.Second, "other.weft.local", other.addr)
	other.eventuallyPings(t, "web.default.weft.local", 1)
	web.eventuallyPings(t, "other", 1)
	if ps, want := do(t, h, "ps"), "web.default "+added.Interfaces[1].Mac+" "+added.IPs[0].Address; ps != want {
		t.Errorf("weft ps: %q, want %q", ps, want)
	}
	if ps := do(t, hs[1], "ps", "--all"); !regexp.MustCompile(call.id[:12] + ` +running .* web.default.weft`).MatchString(ps) {
		t.Errorf("weft ps --all on another host:\n%s", ps)
	}
	if out, _, _ := h.Run(weft, "doctor", "web.default"); !strings.Contains(out, "eth0 is up and routes to the mesh") {
		t.Errorf("weft doctor does not say that eth0 routes to the mesh:\n%s", out)
	}

	// The fast path would prevent adding this qdisc.
	cniOutput(t, h, "tc", "qdisc", "add", "dev", added.Interfaces[0].Name, "ingress")
	// A second ADD fails, because the interface exists.
	call.expect(t, h, "ADD", 999)
	call.with("prevResult", added.raw).expect(t, h, "CHECK", 0)

	cniRejects(t, h)
	cniAddresses(t, h)
	cniCollects(t, h, call)

	// The attachment outlives the router, and a path that the router can no longer see.
	cniOutput(t, h, "umount", "-l", call.netns)
	killRouter(t, h)
	call.expect(t, h, "STATUS", 0)
	// The outage began two minutes before boot.
	sh(t, h, "printf %s -120 >/run/weft/cni-outage")
	call.expect(t, h, "STATUS", 50)
	do(t, h, "launch", "--resume")
	resolves(t, h, 20*time.Second, "web.default.weft.local", added.addr())
	web.eventuallyPings(t, other.addr, 1)

	// DEL needs neither a router nor the namespace, and the next router does not undo it.
	db := newPod(t, h, "db")
	call = podCall(db.Workload)
	check := call.with("prevResult", call.expect(t, h, "ADD", 0).raw)
	killRouter(t, h)
	// Without a router, CHECK passes while the interface exists.
	check.expect(t, h, "CHECK", 0)
	call.netns = ""
	call.expect(t, h, "DEL", 0)
	call.expect(t, h, "DEL", 0)
	check.expect(t, h, "CHECK", 11)
	do(t, h, "launch", "--resume")
	awaitAttached(t, h, "web.default")
	if links := cniOutput(t, db, "ip", "link"); strings.Contains(links, "eth0") {
		t.Errorf("eth0 still exists after DEL:\n%s", links)
	}

	// A DEL is missed. Close fails to unmount the path again, but destroys the namespace.
	_ = web.Close()
	awaitAttached(t, h)
	resolves(t, hs[1], 20*time.Second, "web.default.weft.local")
}

// cniRejects checks the error codes of requests that only the router can validate, and that they leave nothing
// behind.
func cniRejects(t *testing.T, h *netlab.Host) {
	pod := newPod(t, h, "bad")
	defer pod.Close()
	call := podCall(pod.Workload)

	call.with("cniVersion", "0.2.0").expect(t, h, "ADD", 1)
	call.with("cniVersion", "0.2.0").expect(t, h, "DEL", 0)
	call.with("subnett", "10.32.1.0/24").expect(t, h, "ADD", 2)
	call.with("subnet", 7).expect(t, h, "DEL", 0)
	call.with("subnet", "192.0.2.0/24").expect(t, h, "ADD", 7)
	call.with("runtimeConfig", map[string]any{"ips": []string{"192.0.2.1"}}).expect(t, h, "ADD", 7)
	call.with("runtimeConfig", map[string]any{"ips": []string{"fd00::1/64"}}).expect(t, h, "ADD", 7)
	call.with("runtimeConfig", map[string]any{"mac": "01:00:5e:00:00:01"}).expect(t, h, "ADD", 7)
	call.with("runtimeConfig", map[string]any{"mac": "00:00:00:00:00:00"}).expect(t, h, "ADD", 7)
	call.with("prevResult", map[string]any{"cniVersion": "1.1.0"}).expect(t, h, "CHECK", 3)

	for _, path := range []string{"/run/netns/none", "/etc/hostname", "/proc/self/ns/net"} {
		c := call
		c.netns = path
		c.expect(t, h, "ADD", 8)
		c.netns = ""
		c.expect(t, h, "ADD", 4)
	}

	cniOutput(t, pod, "ip", "link", "add", "eth0", "type", "bridge")
	call.expect(t, h, "ADD", 999)
	call.expect(t, h, "DEL", 0)
	// DEL leaves another plugin's interface.
	cniOutput(t, pod, "ip", "link", "show", "eth0")
	awaitAttached(t, h, "web.default")
}

// cniAddresses checks subnets, static IPs and interface names with each version of the specification.
func cniAddresses(t *testing.T, h *netlab.Host) {
	pod := newPod(t, h, "static")
	defer pod.Close()
	call := podCall(pod.Workload).with("subnet", "10.32.7.0/24")
	call.ifname = "net1"

	// These versions have no CHECK.
	for _, version := range []string{"0.3.0", "0.3.1"} {
		versioned := call.with("cniVersion", version)
		if r := versioned.expect(t, h, "ADD", 0); r.Version != version || !strings.HasPrefix(r.addr(), "10.32.7.") {
			t.Errorf("ADD returned %s, want version %s and an address in 10.32.7.0/24", r.raw, version)
		}
		versioned.expect(t, h, "DEL", 0)
	}

	for _, version := range []string{"0.4.0", "1.0.0", "1.1.0"} {
		versioned := call.with("cniVersion", version)
		// Two versions use the same address, because a released address can be claimed immediately.
		if version != "0.4.0" {
			versioned.args += ";IP=10.32.7.77;MAC=02:00:00:00:00:77"
		}
		r := versioned.expect(t, h, "ADD", 0)
		link := cniOutput(t, pod, "ip", "addr", "show", "net1")
		static := r.IPs[0].Address == "10.32.7.77/24" && strings.Contains(link, "02:00:00:00:00:77")
		if r.Version != version {
			t.Errorf("the version of ADD's result = %v, want %v", r.Version, version)
		}
		if (r.IPs[0].Version == "4") != (version == "0.4.0") {
			t.Errorf("ADD of version %s returned %s, want the IP version 4 only in 0.4.0", version, r.raw)
		}
		if static == (version == "0.4.0") {
			t.Errorf("version %s: static IP and MAC address = %v, want %v:\n%s\n%s",
				version, static, !static, r.raw, link)
		}
		if !strings.HasPrefix(r.addr(), "10.32.7.") {
			t.Errorf("ADD of version %s returned %s, want an address in 10.32.7.0/24", version, r.addr())
		}
		if !strings.Contains(link, r.IPs[0].Address) {
			t.Errorf("ADD of version %s returned %s, but the interface is:\n%s", version, r.IPs[0].Address, link)
		}

		versioned = versioned.with("prevResult", r.raw)
		versioned.expect(t, h, "CHECK", 0)
		// The router would repair anything less than a deleted interface.
		cniOutput(t, pod, "ip", "link", "del", "net1")
		if versioned.run(t, h, "CHECK").Code == 0 {
			t.Error("CHECK succeeds without the interface")
		}
		versioned.expect(t, h, "DEL", 0)
	}
}

// cniCollects checks that GC removes only unlisted attachments of its own network.
func cniCollects(t *testing.T, h *netlab.Host, valid cniCall) {
	stale, foreign := newPod(t, h, "stale"), newPod(t, h, "foreign")
	podCall(stale.Workload).expect(t, h, "ADD", 0)
	podCall(foreign.Workload).with("name", "second").expect(t, h, "ADD", 0)
	list := []map[string]string{{"containerID": valid.id, "ifname": "eth0"}}
	for _, key := range []string{"cni.dev/valid-attachments", "cni.dev/attachments"} {
		cniCall{}.with(key, list).expect(t, h, "GC", 0)
		awaitAttached(t, h, "foreign.default", "web.default")
	}
	podCall(foreign.Workload).expect(t, h, "DEL", 0)
	awaitAttached(t, h, "web.default")
}

// TestCNIPortmap installs the plugin beside the reference plugins, and drives the chain with the CNI project's cnitool.
func TestCNIPortmap(t *testing.T) {
	netlab.Require(t, "busybox", "iptables")
	plugins := referencePlugins(t)
	cnitool := filepath.Join(condaBin(t, "kubernetes"), "cnitool")
	lab := newLab(t)
	hs := newHosts(t, lab, netlab.HostOptions{}, "node", "outside")
	h := hs[0]
	cniOutput(t, h, "install", "-D", plugins+"/portmap", "/var/lib/cni-bin/portmap")

	do(t, h, "cni", "install", "--bin-dir", "/var/lib/cni-bin")
	do(t, h, "launch", "--node")
	eventually(t, 30*time.Second, "doctor accepts the installation", func() error {
		if out, _, _ := h.Run(weft, "doctor", "--cni-bin-dir", "/var/lib/cni-bin"); !strings.Contains(out, "ok  cni") {
			return fmt.Errorf("%s", out)
		}
		return nil
	})

	pod := newPod(t, h, "web")
	tool := func(verb string) {
		cniOutput(t, h, "env", "CNI_PATH=/var/lib/cni-bin",
			`CAP_ARGS={"portMappings":[{"hostPort":8080,"containerPort":80,"protocol":"tcp"}],"ips":["10.32.0.80/12"]}`,
			cnitool, verb, "weft", pod.NetNSPath())
	}

	tool("add")
	if routes := cniOutput(t, pod, "ip", "route"); !strings.Contains(routes, "default via 169.254.53.1 dev eth0 proto 87 src 10.32.0.80") {
		t.Errorf("the pod has no default route through weft:\n%s", routes)
	}
	if _, err := pod.Start("httpd", "busybox", "httpd", "-f", "-h", "/etc"); err != nil {
		t.Fatal(err)
	}
	eventually(t, 30*time.Second, "the host port works", func() error {
		out, stderr, err := hs[1].Run("timeout", "5", "busybox", "wget", "-qO-", "http://"+h.Addr().String()+":8080/hostname")
		if out != "web\n" {
			return fmt.Errorf("%q, %v: %s", out, err, stderr)
		}
		return nil
	})

	tool("del")
	awaitAttached(t, h)
	if rules := cniOutput(t, h, "iptables", "-t", "nat", "-S"); strings.Contains(rules, "8080") {
		t.Errorf("the rule for port 8080 remains after DEL:\n%s", rules)
	}
}

// TestCNIKilledRouters runs 200 cycles of ADD and DEL while routers are killed at random. Some DELs are missed.
func TestCNIKilledRouters(t *testing.T) {
	netlab.Require(t, "nft", "iptables")
	lab := newLab(t)
	h := newHosts(t, lab, netlab.HostOptions{}, "host1")[0]
	do(t, h, "launch")
	do(t, h, "prime")
	keep := newPod(t, h, "keep")
	kept := podCall(keep.Workload).expect(t, h, "ADD", 0)
	before := cniFootprint(t, h)

	seed := rand.Uint64()
	t.Logf("seed %d", seed)
	random := rand.New(rand.NewPCG(seed, 0))
	cycles := 200
	failed := 0
	if testenv.InVM() {
		cycles = 20
	}
	for i := range cycles {
		pod := newPod(t, h, fmt.Sprint("pod", i))
		call := podCall(pod.Workload)
		victim := "" // the command during which the router is killed
		if i%10 == 0 {
			victim = []string{"ADD", "DEL"}[i/10%2]
		}
		killed := make(chan error, 1)
		pid := routerPID(t, h)

		for _, verb := range []string{"ADD", "DEL"} {
			if verb == victim {
				delay := time.Duration(random.Int64N(int64(stretched(40 * time.Millisecond))))
				time.AfterFunc(delay, func() { killed <- syscall.Kill(pid, syscall.SIGKILL) })
			}
			if verb == "DEL" && verb != victim && random.IntN(5) == 0 {
				continue
			}
			switch r := call.run(t, h, verb); {
			case verb == "ADD" && verb == victim && r.Code == 11:
				failed++
			case r.Code != 0 || (verb == "ADD" && r.addr() == kept.addr()):
				t.Fatalf("cycle %d: %s returned %s, want success without reusing a held address", i, verb, r.raw)
			}
		}

		if err := pod.Close(); err != nil {
			t.Fatal(err)
		}
		if victim != "" {
			if err := <-killed; err != nil {
				t.Fatal(err)
			}
			eventually(t, 20*time.Second, "the router has exited", func() error {
				if syscall.Kill(pid, 0) == nil {
					return fmt.Errorf("process %d exists", pid)
				}
				return nil
			})
			do(t, h, "launch", "--resume")
		}
	}

	t.Logf("%d ADDs were interrupted", failed)
	awaitAttached(t, h, "keep.default")

	// The state file must agree too.
	killRouter(t, h)
	do(t, h, "launch", "--resume")
	eventually(t, 2*time.Minute, "the host is back in its initial state", func() error {
		if now := cniFootprint(t, h); now != before {
			return fmt.Errorf("-before +now:\n%s", gocmp.Diff(before, now))
		}
		return nil
	})
}

// cniFootprint lists everything on a host that an attachment adds to.
func cniFootprint(t *testing.T, h *netlab.Host) string {
	all := cniOutput(t, h, "sh", "-ec", `ip -br link | cut -d' ' -f1; ip -4 route show table all; ip rule
		ip neigh show nud permanent; bridge fdb | grep static || true; nft -s list ruleset; iptables -S
		"$0" ps; "$0" status dns; "$0" status ipam`, weft)
	// Each router picks another port for its lease.
	all = regexp.MustCompile(`dport \d+ update @lease`).ReplaceAllString(all, "")
	all = withoutOwnerNames(all)
	lines := strings.Split(all, "\n")
	slices.Sort(lines)
	return strings.Join(lines, "\n")
}
