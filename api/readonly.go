package api

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"strings"
)

// This file lets users who may not open the socket find and call the read-only routes.

// maxAddressFile is the maximum size of the address file, in bytes.
const maxAddressFile = 128

// addressFile returns the path of the file that holds the address of the read-only routes while they are served.
func addressFile(socket string) string { return filepath.Join(filepath.Dir(socket), "http-addr") }

// writeAddressFile tells all local users that l serves the read-only routes.
func (s *Server) writeAddressFile(l net.Listener) {
	path := addressFile(s.opts.Socket)
	err := os.WriteFile(path, []byte(l.Addr().String()+"\n"), 0o644)
	if err == nil {
		// The file must be readable whatever the umask is.
		err = os.Chmod(path, 0o644)
	}
	if err != nil {
		s.opts.Log.Warn("cannot publish the read-only address, so weft status needs root", "err", err)
	}
}

// removeAddressFile removes the address file, which may be that of a router that crashed. Only the owner of the socket
// may call it.
func (s *Server) removeAddressFile() {
	if err := os.Remove(addressFile(s.opts.Socket)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		s.opts.Log.Warn("cannot withdraw the read-only address", "err", err)
	}
}

// readAddressFile returns the loopback address that the router has announced, if any.
func readAddressFile(socket string) (addr string, ok bool) {
	f, err := os.Open(addressFile(socket))
	if err != nil {
		return "", false
	}
	defer f.Close()
	b, err := io.ReadAll(io.LimitReader(f, maxAddressFile))
	addr = strings.TrimSpace(string(b))
	return addr, err == nil && addr != "" && CheckLoopback(addr) == nil
}

// Read is [Client.Do] for a GET of a read-only route. If this user may not open the socket, it calls the router's
// loopback address instead.
//
// After a crash, any local user can listen on that address. So the result is for display, and must not be acted on.
func (c *Client) Read(ctx context.Context, path string, out any) error {
	err := c.Do(ctx, "GET", path, nil, out)
	if !errors.Is(err, errSocketDenied) {
		return err
	}

	addr, ok := readAddressFile(c.address)
	if !ok {
		return &Error{
			HintText: "other users need the router's --http-addr, which is disabled or unavailable",
			Err:      err,
		}
	}
	return newClient("tcp", addr, addr).Do(ctx, "GET", path, nil, out)
}
