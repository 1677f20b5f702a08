package userspace

import (
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
	"golang.zx2c4.com/wireguard/wgctrl"
	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"

	"weft/dev/testenv"
)

// kernelDevice is the kernel's WireGuard device on the same host.
type kernelDevice struct {
	t       *testing.T
	heard   chan<- string
	control *wgctrl.Client
	private wgtypes.Key
	host    *net.UDPConn
}

const kernelLink = "wgkernel"

func newKernelDevice(t *testing.T, heard chan<- string) other {
	return &kernelDevice{t: t, heard: heard}
}

func (o *kernelDevice) must(err error) {
	o.t.Helper()
	if err != nil {
		o.t.Fatal(err)
	}
}

func (o *kernelDevice) set(c wgtypes.Config) {
	o.t.Helper()
	o.must(o.control.ConfigureDevice(kernelLink, c))
}

func (o *kernelDevice) open(private, peer, preshared Key, endpoint netip.AddrPort) int {
	link := &netlink.Wireguard{Name: kernelLink}
	o.must(netlink.LinkAdd(link))
	o.t.Cleanup(func() { o.must(netlink.LinkDel(link)) })

	var err error
	o.control, err = wgctrl.New()
	o.must(err)
	o.t.Cleanup(func() { o.control.Close() })

	_, inner, err := net.ParseCIDR("10.0.0.1/32")
	o.must(err)
	p := wgtypes.PeerConfig{PublicKey: peer, PresharedKey: (*wgtypes.Key)(&preshared), AllowedIPs: []net.IPNet{*inner}}
	if endpoint.IsValid() {
		p.Endpoint = net.UDPAddrFromAddrPort(endpoint)
	}
	o.private = private
	o.set(wgtypes.Config{PrivateKey: &o.private, Peers: []wgtypes.PeerConfig{p}})

	address, err := netlink.ParseAddr("10.0.0.2/24")
	o.must(err)
	o.must(netlink.AddrAdd(link, address))
	o.must(netlink.LinkSetUp(link))

	o.host, err = net.ListenUDP("udp", &net.UDPAddr{IP: address.IP, Port: 53})
	o.must(err)
	o.t.Cleanup(func() { o.host.Close() })
	go func() {
		for b := make([]byte, 2000); ; {
			n, err := o.host.Read(b)
			if err != nil {
				return
			}
			o.heard <- string(b[:n])
		}
	}()

	state, err := o.control.Device(kernelLink)
	o.must(err)
	return state.ListenPort
}

func (o *kernelDevice) say(text string) {
	_, err := o.host.WriteToUDPAddrPort([]byte(text), netip.MustParseAddrPort("10.0.0.1:40000"))
	o.must(err)
}

// renew changes the device's key briefly, which invalidates all its sessions for sending.
func (o *kernelDevice) renew() {
	o.set(wgtypes.Config{PrivateKey: &wgtypes.Key{9}})
	o.set(wgtypes.Config{PrivateKey: &o.private})
}

// pass lets time elapse while this process is suspended. An idle virtual machine jumps to its next timer,
// so this takes no real time.
func pass(t *testing.T, d time.Duration) {
	t.Helper()
	script := fmt.Sprintf("kill -STOP %d; sleep %d; kill -CONT %[1]d", os.Getpid(), int(d/time.Second))
	if out, err := exec.Command("sh", "-c", script).CombinedOutput(); err != nil {
		t.Fatalf("suspending the process failed: %v: %s", err, out)
	}
}

// TestKernelDevice sets the machine's clock and lets minutes pass, so TestKernelWireGuard in weft/integration
// runs it in a virtual machine.
func TestKernelDevice(t *testing.T) {
	if !testenv.InVM() {
		t.Skip("TestKernelWireGuard runs this test in a VM")
	}

	run(t, newKernelDevice)
	for end, name := range []string{"this one's session ends", "the kernel's session ends"} {
		t.Run(name, func(t *testing.T) {
			x := newTunnel(t, newKernelDevice)
			x.begin(end)
			old := x.session()
			pause := 5 * time.Second // a longer pause would look like a dead peer
			for range rekeyAfterTime / pause {
				pass(t, pause)
				x.carry(1, 1)
			}
			x.replaced(old, end)
		})
	}

	t.Run("the kernel's clock is set back", func(t *testing.T) {
		x := newTunnel(t, newKernelDevice)
		x.clock(0)
		ahead := func(d time.Duration) {
			now := unix.NsecToTimeval(time.Now().Add(d).UnixNano())
			if err := unix.Settimeofday(&now); err != nil {
				t.Fatal(err)
			}
		}

		ahead(time.Hour)
		x.begin(that)
		ahead(-time.Hour)
		x.other.renew()
		x.carry(1, 1)
		if !x.session().initiator {
			t.Error("accepted an initiation with an older timestamp")
		}
	})
}
