package api

import (
	"context"
	"errors"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"weft/dev/testenv"
)

func refuseUnprivileged(ctx context.Context, r *Request) (any, error) {
	if r.IsPrivileged() {
		return "", nil
	}
	return refuseUser(ctx, r)
}

func TestLocalUsers(t *testing.T) {
	testenv.NeedRoot(t)
	const owner, user, dockerGroup = 65001, 65002, 65003
	const closedDirectory = "a link into a closed directory"
	plain := syscall.Credential{Uid: user, Gid: user}
	member := syscall.Credential{Uid: user, Gid: user, Groups: []uint32{7, dockerGroup}}

	for _, test := range []struct {
		name     string
		caller   syscall.Credential
		mode     os.FileMode // of Docker's socket; 0: there is none
		allUsers bool
		path     string
		want     string
	}{
		{"root", syscall.Credential{}, 0, false, "/both", "200"},
		{"another user", plain, 0o660, false, "/both", "403"},
		{"a member of the group", member, 0o660, false, "/both", "200"},
		{"the primary group", syscall.Credential{Uid: user, Gid: dockerGroup}, 0o660, false, "/both", "200"},
		{"a group that may not connect", member, 0o640, false, "/both", "403"},
		{"the owner", syscall.Credential{Uid: owner, Gid: user}, 0o600, false, "/both", "200"},
		{"a socket for all", plain, 0o666, false, "/both", "200"},
		{"an owner that may not connect", syscall.Credential{Uid: owner, Gid: dockerGroup}, 0o466, false, "/both", "403"},
		{"a socket for all but the group", member, 0o606, false, "/both", "403"},
		{closedDirectory, plain, 0o666, false, "/both", "403"},
		{"no Docker", member, 0, false, "/both", "403"},
		{"all users", plain, 0o660, true, "/both", "200"},
		{"all users are not privileged", plain, 0o660, true, "/privileged", "403"},
		{"Docker's users stay privileged", member, 0o660, true, "/privileged", "200"},
		{"an examined caller is privileged", member, 0o660, false, "/privileged", "200"},
		{"the metrics", plain, 0o660, false, "/metrics", "200"},
	} {
		t.Run(test.name, func(t *testing.T) {
			docker := filepath.Join(searchableDir(t), "docker.sock")
			if test.mode != 0 {
				for _, err := range []error{
					os.WriteFile(docker, nil, 0o600), os.Chown(docker, owner, dockerGroup), os.Chmod(docker, test.mode),
				} {
					if err != nil {
						t.Fatal(err)
					}
				}
			}
			if test.name == closedDirectory {
				link := filepath.Join(searchableDir(t), "docker.sock")
				if err := errors.Join(os.Chmod(filepath.Dir(docker), 0o700), os.Symlink(docker, link)); err != nil {
					t.Fatal(err)
				}
				docker = link
			}
			opts := Options{Routes: routes(), HTTPAddr: "127.0.0.1:0", DockerSocket: docker, AllUsers: test.allUsers}
			opts.Routes = append(opts.Routes, Route{"GET", "/privileged", true, refuseUnprivileged})
			_, socket := start(t, opts)
			addr, _ := readAddressFile(socket)
			_, port, _ := net.SplitHostPort(addr)

			const get = `exec 3<>/dev/tcp/127.0.0.1/$0
				printf 'GET %s HTTP/1.0\r\nHost: localhost\r\n\r\n' "$1" >&3; cat <&3`
			client := exec.CommandContext(t.Context(), "bash", "-c", get, port, test.path)
			client.Dir, client.SysProcAttr = "/", &syscall.SysProcAttr{Credential: &test.caller}
			if out, err := client.CombinedOutput(); !strings.Contains(string(out), "HTTP/1.0 "+test.want) {
				t.Errorf("the response is %.200q (%v), want the status %s", out, err, test.want)
			}
		})
	}
}

// Only the processes of the socket's user are examined, including one whose files in /proc belong to root.
func TestGroupsOfHolder(t *testing.T) {
	testenv.NeedRoot(t)
	fd, err := syscall.Socket(syscall.AF_INET, syscall.SOCK_STREAM|syscall.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	socket := os.NewFile(uintptr(fd), "socket")
	defer socket.Close()
	var stat syscall.Stat_t
	if err := syscall.Fstat(fd, &stat); err != nil {
		t.Fatal(err)
	}

	// If its real and effective users differ, a process is not dumpable, like sshd after a login. cat shows by its echo
	// that setpriv has executed it.
	holder := exec.CommandContext(t.Context(), "setpriv", "--ruid=65001", "--euid=65002", "--groups=65003", "cat")
	holder.ExtraFiles = []*os.File{socket}
	stdin, inErr := holder.StdinPipe()
	stdout, outErr := holder.StdoutPipe()
	if err := errors.Join(inErr, outErr, holder.Start()); err != nil {
		t.Fatal(err)
	}
	// Wait reports only that the process was killed.
	t.Cleanup(func() { _ = holder.Wait() })
	_, inErr = stdin.Write([]byte{0})
	_, outErr = stdout.Read([]byte{0})
	if err := errors.Join(inErr, outErr); err != nil {
		t.Fatal(err)
	}

	inode := strconv.FormatUint(stat.Ino, 10)
	for _, test := range []struct {
		name, gid, uid, inode string
		want                  bool
	}{
		{"the holder", "65003", "65002", inode, true},
		{"another group", "65004", "65002", inode, false},
		{"another user", "65003", "65005", inode, false},
		{"another socket", "65003", "65002", "0", false},
	} {
		if got := slices.Contains(groupsOfHolder(test.uid, test.inode), test.gid); got != test.want {
			t.Errorf("%s: got %t, want %t", test.name, got, test.want)
		}
	}
}

// countedConn counts how often its client is looked up.
type countedConn struct {
	net.Conn
	lookups int
}

func (c *countedConn) RemoteAddr() net.Addr {
	c.lookups++
	return c.Conn.RemoteAddr()
}

func TestCallerIsIdentifiedOnce(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	client, dialErr := net.Dial("tcp", listener.Addr().String())
	accepted, acceptErr := listener.Accept()
	if err := errors.Join(dialErr, acceptErr); err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	defer accepted.Close()

	conn := &countedConn{Conn: accepted}
	request := new(http.Request).WithContext(withCaller(t.Context(), conn))
	for range 3 {
		if !(Options{}).admitsCaller(request) {
			t.Fatal("the router's own user is refused")
		}
	}
	if conn.lookups != 1 {
		t.Errorf("the caller was looked up %d times, want once", conn.lookups)
	}

	if (Options{}).admitsCaller(new(http.Request)) {
		t.Error("a request without a connection is admitted")
	}
}
