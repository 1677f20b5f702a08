package forwarder

import (
	"errors"
	"io/fs"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"slices"
	"time"

	"weft/api/report"
	"weft/host"
)

// maxRetired limits the retired forwarders, of which each restart of the router can leave one.
const maxRetired = 8

// Adopt takes charge of the forwarders of earlier routers. keep gets each of their ports with the descriptor of its
// namespace. It returns that namespace, or nil if the port's connections must be closed.
func (c *Client) Adopt(keep func(Spec, int) *host.Namespace) {
	if c.runDir == "" {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()

	// A forwarder that is missing here loses its namespaces, and then closes its connections by itself.
	var err error
	if c.retired, err = dialRetired(c.runDir, c.log); err != nil {
		c.log.Warn("cannot keep all connections of forwarded ports", "err", err)
	}

	for _, link := range c.retired {
		_, listed, err := link.call(message{Op: opList})
		for _, port := range listed {
			if kept := c.adoptPortLocked(port, keep); !kept {
				c.log.Info("closing the connections of a port that cannot be resumed", "port", port.id.Listen)
				link.drop(port.id)
			}
			closeAll(port.fds)
		}
		// The forwarder may have ports that are no longer wanted.
		if err != nil && link.conn != nil {
			link.abandon(err)
		}
	}
	c.checkRetiredLocked()
}

func (c *Client) adoptPortLocked(listed listedPort, keep func(Spec, int) *host.Namespace) (kept bool) {
	if len(listed.fds) == 0 {
		return false
	}
	spec := listed.id
	ns := keep(spec, listed.fds[0])
	if ns == nil {
		return false
	}

	// Several forwarders may have connections of one port.
	if c.ports[spec] == nil {
		c.ports[spec] = &openPort{ns: ns}
	}
	if port := c.ports[spec]; port.socket == 0 && len(listed.fds) > 1 {
		port.socket, _ = holdSocket(listed.fds[1]) // without it, the port is opened again
	}
	return true
}

// checkRetired counts the connections of the retired forwarders, forgets those that have exited, and ends the oldest
// if there are too many.
func (c *Client) checkRetired() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.checkRetiredLocked()
}

func (c *Client) checkRetiredLocked() {
	var status []report.RetiredForwarder
	for _, link := range slices.Backward(c.retired) {
		// A forwarder without connections is about to exit.
		reply, _, err := link.call(message{Op: opPing})
		if err != nil || reply.Connections == 0 {
			continue
		}

		if len(status) == maxRetired {
			c.log.Warn("too many retired forwarders: closing the connections of the oldest",
				"pid", link.pid, "count", reply.Connections)
			link.terminate()
			continue
		}
		status = append(status,
			report.RetiredForwarder{PID: link.pid, Version: reply.Version, Connections: reply.Connections})
	}

	c.retired = slices.DeleteFunc(c.retired, func(link *forwarderLink) bool { return link.conn == nil })
	c.retiredStatus.Store(&status)
}

// Retired describes the forwarders of earlier routers that still have connections. It never blocks.
func (c *Client) Retired() []report.RetiredForwarder { return *c.retiredStatus.Load() }

// StopAll closes the connections of published and imported ports that earlier routers have left open. No router may be
// running.
func StopAll(runDir string, log *slog.Logger) error {
	links, err := dialRetired(runDir, log)
	for _, link := range links {
		link.terminate()
	}
	return err
}

// CountConnections returns how many TCP connections the forwarders still carry while no router is running. It needs
// root, and passes the forwarders' pending warnings to log. Unlike a router, it never ends a forwarder or removes its
// socket.
func CountConnections(runDir string, log *slog.Logger) (open int, err error) {
	names, _ := fs.Glob(os.DirFS(runDir), "port-*.sock") // it fails only for an invalid pattern
	for _, name := range names {
		// Any other error means that the forwarder has exited.
		reply, err := pingRetired(filepath.Join(runDir, name))
		if errors.Is(err, fs.ErrPermission) || os.IsTimeout(err) {
			return 0, err
		}
		logWarnings(log, reply.Warnings)
		open += reply.Connections
	}
	return open, nil
}

func pingRetired(socket string) (reply message, err error) {
	conn, err := net.DialUnix("unixpacket", nil, &net.UnixAddr{Name: socket})
	if err != nil {
		return reply, err
	}
	defer conn.Close()

	// The limit is short, because a forwarder does not answer while a router that is starting or exiting is connected.
	_ = conn.SetReadDeadline(time.Now().Add(2 * time.Second))
	if err := sendMessage(conn, message{Op: opPing}); err != nil {
		return reply, err
	}
	reply, _, err = receiveMessage(conn)
	return reply, err
}
