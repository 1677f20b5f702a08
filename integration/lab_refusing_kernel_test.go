package integration

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"runtime"
	"sync"
	"testing"
	"unsafe"

	"golang.org/x/sys/unix"

	"weft/internal/netlab"
)

// refusingKernel makes chosen nftables transactions of a router fail, as they do when the kernel is short of memory.
// The router needs no hook for that, so it may be of any release: a seccomp filter has this process decide on each of
// its sendmsg calls. See seccomp_unotify(2).
type refusingKernel struct {
	mu      sync.Mutex // guards the fields below
	refuses func(batch []byte) bool
	refused int
}

// refusedReason is how a router reports such a failure.
const refusedReason = "cannot allocate memory"

// refuse replaces the function that selects transactions. Nil selects none. It returns how many the previous one has
// selected.
func (k *refusingKernel) refuse(which func(batch []byte) bool) (refused int) {
	k.mu.Lock()
	defer k.mu.Unlock()
	refused, k.refuses, k.refused = k.refused, which, 0
	return refused
}

func (k *refusingKernel) hasRefused() bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.refused > 0
}

// nth selects the transaction with that number, counted from 1, and if permanently is set, all later ones.
func nth(n int, permanently bool) func([]byte) bool {
	seen := 0
	return func([]byte) bool {
		seen++
		return seen == n || (permanently && seen > n)
	}
}

// mentioning selects the transactions that name a table, chain or set.
func mentioning(name string) func([]byte) bool {
	return func(batch []byte) bool { return bytes.Contains(batch, []byte(name+"\x00")) }
}

// run runs weft on a host. The kernel applies to it and to the processes that it leaves behind.
func (k *refusingKernel) run(t *testing.T, h *netlab.Host, args ...string) (output string, err error) {
	t.Helper()
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(pair[0])
	theirs := os.NewFile(uintptr(pair[1]), "socket")
	defer theirs.Close()

	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	var out bytes.Buffer
	cmd := h.Command(t.Context(), self, append([]string{weft}, args...)...)
	cmd.Env = append(cmd.Env, supervisedVar+"=1")
	cmd.Stdout, cmd.Stderr, cmd.ExtraFiles = &out, &out, []*os.File{theirs}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	theirs.Close()

	listener, err := receiveFD(pair[0])
	if err != nil {
		cmd.Wait()
		t.Fatalf("receive the seccomp listener: %v\n%s", err, &out)
	}
	go k.supervise(listener)

	err = cmd.Wait()
	return out.String(), err
}

func receiveFD(socket int) (int, error) {
	control := make([]byte, unix.CmsgSpace(4))
	_, n, _, _, err := unix.Recvmsg(socket, make([]byte, 1), control, unix.MSG_CMSG_CLOEXEC)
	if err != nil || n < unix.CmsgLen(4) {
		return 0, errors.Join(err, errors.New("no file descriptor"))
	}
	return int(binary.NativeEndian.Uint32(control[unix.CmsgLen(0):])), nil
}

// supervisedVar makes the test binary run execSupervised.
const supervisedVar = "WEFT_TEST_SUPERVISED"

// execSupervised installs the seccomp filter, sends its listener to file descriptor 3, and executes a command.
func execSupervised(command []string) error {
	const socket, syscallNumber = 3, 0
	program := []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS, K: syscallNumber},
		{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: unix.SYS_SENDMSG, Jf: 1},
		{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_USER_NOTIF},
		{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ALLOW},
	}

	// Only this thread gets the filter, so another thread can send the listener.
	runtime.LockOSThread()
	listener, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER,
		unix.SECCOMP_FILTER_FLAG_NEW_LISTENER|unix.SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV, // or a signal repeats a call
		uintptr(unsafe.Pointer(&unix.SockFprog{Len: uint16(len(program)), Filter: &program[0]})))
	if errno != 0 {
		return fmt.Errorf("install the seccomp filter: %w", errno)
	}

	sent := make(chan error)
	go func() { sent <- unix.Sendmsg(socket, []byte{0}, unix.UnixRights(int(listener)), nil, 0) }()
	if err := errors.Join(<-sent, unix.Close(socket), os.Unsetenv(supervisedVar)); err != nil {
		return err
	}
	return unix.Exec(command[0], command, os.Environ())
}

// seccompCall and seccompVerdict are struct seccomp_notif and struct seccomp_notif_resp.
type (
	seccompCall struct {
		id         uint64
		pid        uint32
		_, _, _    uint32 // flags, system call, architecture
		_, _       uint64 // instruction pointer, socket
		header     uint64 // the address of its struct msghdr
		_, _, _, _ uint64
	}
	seccompVerdict struct {
		id    uint64
		_     int64
		errno int32
		flags uint32
	}
)

// supervise answers the calls of the supervised processes until all of them have exited.
func (k *refusingKernel) supervise(listener int) {
	defer unix.Close(listener)
	ioctl := func(request uintptr, arg unsafe.Pointer) bool {
		_, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(listener), request, uintptr(arg))
		// The ioctl fails if a signal has interrupted the call.
		return errno == 0
	}

	for {
		ready := []unix.PollFd{{Fd: int32(listener), Events: unix.POLLIN}}
		unix.Poll(ready, -1)
		if ready[0].Revents&unix.POLLHUP != 0 {
			return
		}

		var call seccompCall
		if ready[0].Revents&unix.POLLIN == 0 || !ioctl(unix.SECCOMP_IOCTL_NOTIF_RECV, unsafe.Pointer(&call)) {
			continue
		}

		verdict := seccompVerdict{id: call.id, flags: unix.SECCOMP_USER_NOTIF_FLAG_CONTINUE}
		batch := call.transaction()
		k.mu.Lock()
		if batch != nil && k.refuses != nil && k.refuses(batch) {
			verdict.errno, verdict.flags = -int32(unix.ENOMEM), 0
			k.refused++
		}
		k.mu.Unlock()

		ioctl(unix.SECCOMP_IOCTL_NOTIF_SEND, unsafe.Pointer(&verdict))
	}
}

// transaction returns the data of a call if that is an nftables transaction, and otherwise nil.
func (c seccompCall) transaction() []byte {
	// read returns zeros if the process has exited.
	read := func(address, size uint64) []byte {
		b := make([]byte, size)
		local := unix.Iovec{Base: &b[0]}
		local.SetLen(len(b))
		unix.ProcessVMReadv(int(c.pid), []unix.Iovec{local}, []unix.RemoteIovec{{Base: uintptr(address), Len: len(b)}}, 0)
		return b
	}
	const word = uint64(unsafe.Sizeof(uintptr(0)))
	readWord := func(address uint64) uint64 {
		return binary.LittleEndian.Uint64(append(read(address, word), 0, 0, 0, 0))
	}

	iovec := readWord(c.header + uint64(unsafe.Offsetof(unix.Msghdr{}.Iov)))
	data, size := readWord(iovec), readWord(iovec+word)
	// The message that begins a batch ends with the number of its subsystem.
	const begin = unix.SizeofNlMsghdr + 4
	if size <= begin {
		return nil
	}

	first := read(data, begin)
	isBatch := binary.NativeEndian.Uint32(first) == begin && binary.NativeEndian.Uint16(first[4:]) == unix.NFNL_MSG_BATCH_BEGIN
	if !isBatch || first[begin-1] != unix.NFNL_SUBSYS_NFTABLES {
		return nil
	}
	return read(data, size)
}
