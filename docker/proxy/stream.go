package proxy

import (
	"context"
	"io"
	"net"
	"net/http"
	"regexp"
)

// streamPath matches the requests after which Docker uses the connection as a raw stream, with or
// without upgrade headers.
var streamPath = regexp.MustCompile(`^(/v[0-9.]+)?/(containers/.+/attach|exec/[^/]+/start)$`)

// forwardRawStream forwards such a request that has no upgrade headers. Docker answers it with a plain 200, so
// an HTTP proxy would never forward the client's input.
func (p *Proxy) forwardRawStream(ctx context.Context, w http.ResponseWriter, r *http.Request) {
	out := r.Clone(ctx)
	// If Docker refuses the request, it must close the connection: the client's next request would
	// otherwise bypass the proxy.
	out.Close = true
	out.Header.Del("Connection")
	// This server answers Expect when the body is read.
	out.Header.Del("Expect")
	p.tunnel(ctx, w, out.Write)
}

// http2Preface begins an HTTP/2 connection (RFC 9113, section 3.4). The server has read it as a request.
const http2Preface = "PRI * HTTP/2.0\r\n\r\n"

// forwardHTTP2 forwards an HTTP/2 connection. BuildKit clients use it for gRPC, which creates no containers.
func (p *Proxy) forwardHTTP2(ctx context.Context, w http.ResponseWriter) {
	p.tunnel(ctx, w, func(engine io.Writer) error {
		_, err := io.WriteString(engine, http2Preface)
		return err
	})
}

// tunnel connects to Docker, lets sendFirst send what was already read from the client, and then copies bytes in both
// directions until Docker closes the connection or ctx is canceled.
func (p *Proxy) tunnel(ctx context.Context, w http.ResponseWriter, sendFirst func(engine io.Writer) error) {
	engine, err := p.dialDocker(ctx)
	if err != nil {
		p.sendError(w, http.StatusBadGateway, err)
		return
	}
	defer engine.Close()
	if err := sendFirst(engine); err != nil {
		p.sendError(w, http.StatusBadGateway, err)
		return
	}

	// From here on, the connection is no longer HTTP. buffered may already hold some of the client's input.
	client, buffered, err := http.NewResponseController(w).Hijack()
	if err != nil {
		p.sendError(w, http.StatusBadGateway, err)
		return
	}
	closeBoth := func() {
		client.Close()
		engine.Close()
	}
	defer context.AfterFunc(ctx, closeBoth)()

	inputDone := make(chan struct{})
	go func() {
		defer close(inputDone)
		// An error ends the input, as EOF does.
		_, _ = io.Copy(engine, buffered.Reader)
		closeWrite(engine)
	}()

	// A raw stream has no means to report an error.
	_, _ = io.Copy(client, engine)
	// Docker has finished. Closing the client's connection also ends the goroutine above.
	closeBoth()
	<-inputDone
}

// closeWrite signals the end of the input and leaves the other direction open, if c can do that.
func closeWrite(c net.Conn) {
	if half, ok := c.(interface{ CloseWrite() error }); !ok || half.CloseWrite() != nil {
		c.Close()
	}
}
