package forwarder

import (
	"net"
	"path/filepath"
	"sync"
	"time"

	"weft/internal/socketstore"
)

// KeeperSocket is the file in the run directory at which the newest forwarder offers the DNS sockets that it keeps.
// The tunnel process of release 0.1.0 has a socket of the same name, so one request frees port 53 from either.
const KeeperSocket = "sockets.sock"

// keeperTimeout limits the wait for each message at KeeperSocket.
const keeperTimeout = 2 * time.Second

// maxDroppedGroups is how many containers may come and go before a forwarder without ports is replaced. That keeps it
// below 5 MiB, which the garbage of their requests would exceed, and so would a single garbage collection.
const maxDroppedGroups = 200

// dnsKeeper is a forwarder's copies of the router's DNS sockets. It never reads them.
type dnsKeeper struct {
	mu     sync.Mutex // guards the field below
	groups map[string][]int
}

// keep replaces a group's sockets by fds, which it takes over.
func (k *dnsKeeper) keep(key string, fds []int) {
	k.mu.Lock()
	defer k.mu.Unlock()

	closeAll(k.groups[key])
	k.groups[key] = fds
	if len(fds) == 0 {
		delete(k.groups, key)
	}
}

// release closes all sockets.
func (k *dnsKeeper) release() {
	k.mu.Lock()
	defer k.mu.Unlock()
	for _, fds := range k.groups {
		closeAll(fds)
	}
	clear(k.groups)
}

func (k *dnsKeeper) isEmpty() bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return len(k.groups) == 0
}

// answer serves one request at KeeperSocket. opList gets copies of the sockets, and anything else releases them. The
// reply ends when the caller closes the connection.
func (k *dnsKeeper) answer(conn *net.UnixConn) {
	_ = conn.SetReadDeadline(time.Now().Add(keeperTimeout))
	request, fds, _ := receiveMessage(conn)
	closeAll(fds)
	if request.Op != opList {
		k.release()
		return
	}

	k.mu.Lock()
	defer k.mu.Unlock()
	for key, fds := range k.groups {
		if sendMessage(conn, message{Op: opDNS, Key: key}, fds...) != nil {
			return
		}
	}
}

// InheritDNSSockets puts the sockets that the last router's forwarder has kept into store. The forwarder still keeps
// them, in case this router fails to start. Whatever is missing after an error is simply opened again.
func InheritDNSSockets(runDir string, store *socketstore.Store) {
	conn, err := net.DialUnix("unixpacket", nil, &net.UnixAddr{Name: filepath.Join(runDir, KeeperSocket)})
	if err != nil {
		return
	}
	defer conn.Close()

	for err = sendMessage(conn, message{Op: opList}); err == nil; {
		_ = conn.SetReadDeadline(time.Now().Add(keeperTimeout))
		var reply message
		var fds []int
		reply, fds, err = receiveMessage(conn)
		store.Inherit(reply.Key, fds)
	}
}

// sendDNSSocketsLocked makes the router's own forwarder keep exactly these groups. This request fails only if the
// forwarder is lost, and its successor gets all groups.
func (c *Client) sendDNSSocketsLocked(groups map[string]*socketstore.Group) (err error) {
	send := func(key string, fds []int) {
		_, _, err = c.own.call(message{Op: opDNS, Key: key}, fds...)
		closeAll(fds)
	}

	for key := range c.sentDNS {
		if groups[key] == nil {
			send(key, nil)
			c.own.droppedGroups++
		}
	}
	for key, group := range groups {
		if group != c.sentDNS[key] {
			send(key, group.Duplicate())
		}
	}
	c.sentDNS = groups
	return err
}
