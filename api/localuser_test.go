package api

import (
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"weft/dev/testenv"
)

func TestLocalUsers(t *testing.T) {
	testenv.NeedRoot(t)
	const owner, user, dockerGroup = 65001, 65002, 65003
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
		{"no Docker", member, 0, false, "/both", "403"},
		{"all users", plain, 0o660, true, "/both", "200"},
		{"the metrics", plain, 0o660, false, "/metrics", "200"},
	} {
		t.Run(test.name, func(t *testing.T) {
			docker := filepath.Join(t.TempDir(), "docker.sock")
			if test.mode != 0 {
				for _, err := range []error{
					os.WriteFile(docker, nil, 0o600), os.Chown(docker, owner, dockerGroup), os.Chmod(docker, test.mode),
				} {
					if err != nil {
						t.Fatal(err)
					}
				}
			}
			opts := Options{Routes: routes(), HTTPAddr: "127.0.0.1:0", DockerSocket: docker, AllUsers: test.allUsers}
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
