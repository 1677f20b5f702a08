// Package nicknames relates a hostname to the nickname by which the mesh knows the host.
package nicknames

import "regexp"

// MaxLength is the number of bytes of a nickname that a host's record holds. The rest is cut off.
const MaxLength = 32

var hostname = regexp.MustCompile(`^[A-Za-z0-9._-]+$`)

// Shorten returns the nickname of a host with this name. Text that is not one hostname is returned unchanged, so that a
// list of hosts in one argument does not select the first of them.
func Shorten(name string) string {
	if len(name) > MaxLength && hostname.MatchString(name) {
		return name[:MaxLength]
	}
	return name
}

// Label formats a host's peer ID and nickname, as in "k3v7q2m5x4n6p8r9(host1)".
func Label(id, nickname string) string {
	if nickname == "" {
		return id
	}
	return id + "(" + nickname + ")"
}
