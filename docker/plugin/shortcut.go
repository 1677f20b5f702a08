package plugin

import (
	"bytes"
	"io"
	"net"
	"strconv"
	"sync/atomic"
)

// Whenever a container joins a network, Docker calls EndpointOperInfo for each of its endpoints. A container that
// starts on 30 networks causes 900 such calls, and at most one of them needs work. The connection itself answers the
// others, which saves the HTTP server's parsing, goroutines and contexts.
const (
	infoRequestLine = "POST /NetworkDriver.EndpointOperInfo HTTP/1.1\r\n"
	emptyInfoReply  = "HTTP/1.1 200 OK\r\nContent-Type: " + mediaType + "\r\nContent-Length: 12\r\n\r\n" +
		`{"Value":{}}`
)

// shortcutListener turns its UNIX connections into shortcutConns.
type shortcutListener struct {
	net.Listener
	driver Driver
}

func (l shortcutListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if unixConn, ok := conn.(*net.UnixConn); ok {
		return &shortcutConn{UnixConn: unixConn, driver: l.driver}, nil
	}
	return conn, err
}

// shortcutConn answers the EndpointOperInfo calls that need no work, and hides them from the HTTP server. Docker sends
// a request only after it has read the previous reply, so the replies stay in order.
type shortcutConn struct {
	*net.UnixConn
	driver Driver
	// The HTTP server closes a connection on which it sees no first request, so that one is never hidden.
	hasReplied atomic.Bool
}

func (c *shortcutConn) Write(p []byte) (int, error) {
	c.hasReplied.Store(true)
	return c.UnixConn.Write(p)
}

func (c *shortcutConn) Read(p []byte) (int, error) {
	for {
		n, err := c.UnixConn.Read(p)
		endpoint, isInfo := parseInfoRequest(p[:n])
		if !isInfo || !c.hasReplied.Load() || c.driver.AwaitsCompletion(endpoint) {
			return n, err
		}
		if _, err := io.WriteString(c.UnixConn, emptyInfoReply); err != nil {
			return 0, err
		}
	}
}

// parseInfoRequest returns the endpoint if data is exactly one complete EndpointOperInfo request. No part of another
// request looks like that, because a JSON string cannot contain a line break.
func parseInfoRequest(data []byte) (endpoint string, ok bool) {
	if !bytes.HasPrefix(data, []byte(infoRequestLine)) {
		return "", false
	}

	// Decoding the JSON would double the cost. Docker writes it without spaces, and its IDs need no escapes.
	_, body, _ := bytes.Cut(data, []byte("\r\n\r\n"))
	_, value, _ := bytes.Cut(body, []byte(`"EndpointID":"`))
	id, _, hasID := bytes.Cut(value, []byte(`"`))

	isComplete := bytes.Contains(data, []byte("\r\nContent-Length: "+strconv.Itoa(len(body))+"\r\n"))
	return string(id), hasID && isComplete
}
