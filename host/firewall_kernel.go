package host

import (
	"errors"
	"fmt"
	"net/netip"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"weft/host/internal/nft"
)

// CheckKernel writes the rules that every host needs in a scratch network namespace. If the kernel rejects them as
// unsupported, the error matches [errors.ErrUnsupported] and names what is missing. Any other error means that the
// check could not run. It does not go by the kernel's version, because distributions backport and omit features.
func (h *Host) CheckKernel() error {
	// A transaction would only time out on a kernel without nftables.
	_, err := nft.Generation()
	if nft.IsUnsupported(err) {
		return missingModuleError("nf_tables", "CONFIG_NF_TABLES")
	}

	if err == nil {
		c := baseConfig()
		c.NoRewrites = ForbidsRewrites()
		err = checkTables(c.mainTables([]dnsListener{{Bridge, c.DNS[0]}}))
	}

	if _, unsupported := errors.AsType[unsupportedError](err); err != nil && !unsupported {
		// Not wrapped, because some error numbers match errors.ErrUnsupported.
		return fmt.Errorf("cannot check whether the kernel supports weft's firewall: %v", err)
	}
	return err
}

// baseConfig returns the configuration of a host that has one container and uses no optional feature.
func baseConfig() Config {
	subnet := netip.MustParsePrefix("10.32.0.1/12")
	control := netip.MustParsePrefix("fd00::1/48")
	return Config{
		Control:       control.Addr(),
		ControlPrefix: control.Masked(),
		MeshPrefixes:  []netip.Prefix{subnet.Masked()},
		OwnedPrefixes: []netip.Prefix{subnet.Masked()},
		Containers:    []Container{{Veth: VethName("check"), Addrs: []netip.Prefix{subnet}}},
		DNS:           []netip.AddrPort{netip.AddrPortFrom(BridgeAddr, dnsPort)},
	}
}

// checkTables writes tables in a scratch network namespace, which is destroyed afterwards. If the kernel lacks a
// feature for one of them, the error is an unsupportedError that names it.
func checkTables(tables []nft.Table) error {
	scratch, err := NewNamespace()
	if err != nil {
		return err
	}
	defer scratch.Close()

	socket, err := nft.Open(nftables.WithNetNSFd(scratch.sandbox.FD()))
	if err != nil {
		return err
	}
	defer socket.Close()

	for _, t := range tables {
		_, err := t.Write(socket.Conn(), nft.KernelTable{})
		if nft.IsUnsupported(err) {
			// The kernel does not say what it lacks, so the table is written again piece by piece.
			return explainUnsupported(t, t.FirstUnsupported(socket), err)
		}
		if err != nil {
			return fmt.Errorf("write table %s: %w", t.Name(), err)
		}
	}
	return nil
}

// unsupportedError means that the kernel cannot hold weft's base rules.
type unsupportedError struct{ problem, hint string }

func (e unsupportedError) Error() string {
	return fmt.Sprintf("the kernel, Linux %s, %s", kernelRelease(), e.problem)
}

// Hint returns the suggested remedy.
func (e unsupportedError) Hint() string { return e.hint }

func (unsupportedError) Unwrap() error { return errors.ErrUnsupported }

const useOtherKernel = "use a kernel with the options that docs/install-advanced.md lists"

// explainUnsupported returns an error that names the kernel feature or module which a rejected part of t needs. err is
// the kernel's own error.
func explainUnsupported(t nft.Table, part nft.Part, err error) error {
	switch {
	case part.Family && t.Family == nftables.TableFamilyBridge:
		return unsupportedError{"lacks the bridge family of nftables (CONFIG_NF_TABLES_BRIDGE)", useOtherKernel}
	case part.Family:
		return unsupportedError{"lacks the inet family of nftables (CONFIG_NF_TABLES_INET)", useOtherKernel}
	case part.Set != nil && len(part.Set.Types) > 1:
		return unsupportedError{
			"is too old: its nftables lacks sets with concatenated ranges",
			"use Linux 5.6 or later, or a distribution kernel with that feature backported",
		}
	}

	// Some kinds of expression are in modules of their own. For any other, only the kernel's error can be reported.
	switch part.Expr.(type) {
	case nil:
		return unsupportedError{fmt.Sprintf("rejects table %s: %v", t.Name(), err), useOtherKernel}
	case *expr.Ct, *expr.Notrack:
		return missingModuleError("nft_ct", "CONFIG_NFT_CT")
	case *expr.Reject:
		return missingModuleError("nft_reject_inet", "CONFIG_NFT_REJECT_INET")
	case *expr.Socket:
		return missingModuleError("nft_socket", "CONFIG_NFT_SOCKET")
	case *expr.Meta:
		// A kernel that builds this module uses it for every key.
		if t.Family == nftables.TableFamilyBridge {
			return missingModuleError("nft_meta_bridge", "CONFIG_NFT_BRIDGE_META")
		}
	case *expr.Counter: // a module before Linux 5.17
		return missingModuleError("nft_counter", "CONFIG_NFT_COUNTER")
	}
	return unsupportedError{fmt.Sprintf("rejects %T in table %s: %v", part.Expr, t.Name(), err), useOtherKernel}
}

func missingModuleError(module, option string) error {
	return unsupportedError{
		fmt.Sprintf("lacks the module %s (%s), which weft's firewall needs", module, option),
		"load it with 'modprobe " + module + "' (in a container: on its host). If that fails, reboot if the kernel " +
			"was upgraded, or " + useOtherKernel,
	}
}

// LacksRules reports whether the kernel has no nftables, or no chains in one of weft's two main tables. It returns
// false if it cannot tell.
func LacksRules() bool {
	for _, family := range []nftables.TableFamily{nftables.TableFamilyINet, nftables.TableFamilyBridge} {
		lacks, err := nft.Table{Family: family}.LacksChains()
		if lacks || nft.IsUnsupported(err) {
			return true
		}
	}
	return false
}

// ForbidsRewrites reports whether the kernel refuses rules that write to packet headers in this network namespace, as
// recent kernels do in an unprivileged system container. See [Config.NoRewrites]. It changes no table.
func ForbidsRewrites() bool {
	// This shortcut avoids the transaction below, which waits for an RCU grace period.
	if ownedByInitialUserNamespace() {
		return false
	}

	socket, err := nft.Open()
	if err != nil {
		return false
	}
	defer socket.Close()
	// If this fails, the kernel has no nftables, or permits no rule at all.
	if _, err := socket.Generation(); err != nil {
		return false
	}

	// One transaction creates a table with a rewriting rule and deletes it again, so nothing remains either way.
	conn := socket.Conn()
	table := conn.AddTable(nft.Table{Family: nftables.TableFamilyINet, Suffix: "check"}.ID())
	chain := nft.Chain{Name: "check", Rules: []nft.Rule{nft.NewRule("", nft.SetDport("udp", dnsPort))}}
	conn.AddChain(chain.Kernel(table))
	chain.Fill(conn, table)
	conn.DelTable(table)
	return errors.Is(nft.Flush(conn), unix.EPERM)
}

// initialUserNamespace is the inode number of the initial user namespace: PROC_USER_INIT_INO in the kernel.
const initialUserNamespace = 0xEFFFFFFD

// ownedByInitialUserNamespace reports whether this network namespace is known to be a privileged one.
func ownedByInitialUserNamespace() bool {
	network, err := unix.Open("/proc/thread-self/ns/net", unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return false
	}
	defer unix.Close(network)

	owner, err := unix.IoctlRetInt(network, unix.NS_GET_USERNS)
	if err != nil {
		return false
	}
	defer unix.Close(owner)

	var st unix.Stat_t
	return unix.Fstat(owner, &st) == nil && st.Ino == initialUserNamespace
}

// kernelRelease returns the output of uname -r.
func kernelRelease() string {
	var u unix.Utsname
	_ = unix.Uname(&u) // fails only for a bad pointer
	return unix.ByteSliceToString(u.Release[:])
}

// releaseAtLeast reports whether a kernel release is major.minor or later. An unknown format counts as old.
func releaseAtLeast(release string, major, minor int) bool {
	var hasMajor, hasMinor int
	_, _ = fmt.Sscanf(release, "%d.%d", &hasMajor, &hasMinor)
	return hasMajor > major || (hasMajor == major && hasMinor >= minor)
}
