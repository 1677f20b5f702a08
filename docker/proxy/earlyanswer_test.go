package proxy

import (
	"bufio"
	"context"
	"fmt"
	"net"
	"net/http"
	"strings"
	"sync"
	"testing"
)

// lateReader delays reading until a write has failed, or until it is closed.
type lateReader struct {
	net.Conn
	ready   chan struct{}
	release func()
}

func (c lateReader) Write(b []byte) (int, error) {
	n, err := c.Conn.Write(b)
	if err != nil {
		c.release()
	}
	return n, err
}

func (c lateReader) Read(b []byte) (int, error) {
	<-c.ready
	return c.Conn.Read(b)
}

func (c lateReader) Close() error {
	c.release()
	return c.Conn.Close()
}

// Docker may answer and close the connection while the proxy is still sending the request.
func TestEarlyAnswer(t *testing.T) {
	const refusal = "client version 1.12 is too old"
	body := `{"Labels":{"large":"` + strings.Repeat("x", 1<<20) + `"}}` // exceeds the socket's buffer
	for answer, want := range map[string]string{
		fmt.Sprintf("HTTP/1.1 400 Bad Request\r\nContent-Length: %d\r\n\r\n%s", len(refusal), refusal): refusal,
		"": `{"message":`, // the proxy's own error
	} {
		l, path := listen(t, "early.sock")
		defer l.Close()
		go func() {
			for {
				c, err := l.Accept()
				if err != nil {
					return
				}
				if _, err := http.ReadRequest(bufio.NewReader(c)); err == nil {
					fmt.Fprint(c, answer)
				}
				c.Close()
			}
		}()

		s := serve(t, http.NotFound, func(p *Proxy) {
			p.opts.Dial = func(ctx context.Context) (net.Conn, error) {
				c, err := dialer(path)(ctx)
				ready := make(chan struct{})
				return lateReader{c, ready, sync.OnceFunc(func() { close(ready) })}, err
			}
		})

		for range 5 {
			if got := s.text(t, "POST", "/containers/create", body); !strings.HasPrefix(got, want) {
				t.Fatalf("response = %s, want %s", got, want)
			}
		}
	}
}
