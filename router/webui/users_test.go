package webui

import (
	"bufio"
	"io"
	"net"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"weft/dev/testenv"
)

// With --http-all-users, root and another user have the page open at the same time.
func TestOtherUsersGetNoAnswers(t *testing.T) {
	testenv.NeedRoot(t)
	const private = "-private"
	rep, a := answered(private)
	r := newRouter(t, rep)
	r.allUsers = true
	r.answers.Store(a)
	r.run(t)
	defer func() { r.stop() }()

	// watch opens a user's page, and returns a function that reads its updates until one contains a text.
	watch := func(uid uint32) func(until string) string {
		const get = `exec 3<>/dev/tcp/127.0.0.1/$0
			printf 'GET /page/watch HTTP/1.0\r\nHost: localhost\r\n\r\n' >&3; exec cat <&3`
		_, port, _ := net.SplitHostPort(r.addr)
		client := exec.CommandContext(t.Context(), "bash", "-c", get, port)
		client.Dir, client.SysProcAttr = "/", &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: uid, Gid: uid}}
		out, err := client.StdoutPipe()
		if err == nil {
			err = client.Start()
		}
		if err != nil {
			t.Fatal(err)
		}
		// Wait reports only that the process was killed.
		t.Cleanup(func() { _ = client.Wait() })

		lines := bufio.NewReader(io.LimitReader(out, 1<<20))
		return func(until string) (read string) {
			for !strings.Contains(read, until) {
				line, err := lines.ReadString('\n')
				if err != nil {
					t.Fatalf("user %d has not got %q: %v\n%s", uid, until, err, read)
				}
				read += line
			}
			return read
		}
	}

	// One page of the user is open before root gets the answers, and one is opened afterwards.
	earlier := watch(65002)
	shown := earlier("fra-01")
	watch(0)("later" + private)
	later := watch(65002)
	shown += later("fra-01")

	// Both pages get several more updates, in which the answers would have arrived.
	for _, version := range []string{"second", "third", "fourth"} {
		next := rep
		next.Version = version
		r.report.Store(&next)
		shown += earlier(version) + later(version)
	}
	for _, text := range []string{private, "shop-search-1", `"Privileged":true`} {
		if strings.Contains(shown, text) {
			t.Errorf("another user's page has %s:\n%s", text, shown)
		}
	}
}
