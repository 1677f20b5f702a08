package api

import (
	"encoding/binary"
	"errors"
	"slices"
	"strconv"

	"golang.org/x/sys/unix"
)

// The permission bits of one class of users.
const mayWrite, maySearch = 2, 1

// The tags of a POSIX ACL's entries, from linux/posix_acl.h.
const aclUser, aclOwningGroup, aclGroup = 2, 4, 8

// aclEntry is an entry of the extended attribute system.posix_acl_access, in which the entries follow a version.
type aclEntry struct {
	Tag, Permissions uint16
	ID               uint32
}

// permits reports whether a file gives a permission to a process of an unprivileged user, by the algorithm of acl(5).
// The first class that matches decides: the owner, a named user, all of the process's groups together, and the others.
func permits(path, uid string, groups []string, permission uint32) bool {
	var stat unix.Stat_t
	entries, err := readACL(path)
	if err != nil || unix.Stat(path, &stat) != nil {
		return false
	}

	format := func(id uint32) string { return strconv.FormatUint(uint64(id), 10) }
	if uid == format(stat.Uid) {
		return stat.Mode>>6&permission != 0
	}

	// With an ACL, the mode's bits for the group are the mask, which limits its entries. Linux ignores the ACL if the
	// mask is empty.
	mask := stat.Mode >> 3 & 7
	if len(entries) == 0 || mask == 0 {
		entries = []aclEntry{{Tag: aclOwningGroup, Permissions: 7}}
	}

	// The kernel sorts named users before groups.
	inGroup := false
	for _, e := range entries {
		granted := uint32(e.Permissions)&mask&permission != 0
		if e.Tag == aclUser && uid == format(e.ID) {
			return granted
		}

		if e.Tag == aclOwningGroup {
			e.Tag, e.ID = aclGroup, stat.Gid
		}
		if e.Tag == aclGroup && slices.Contains(groups, format(e.ID)) {
			if granted {
				return true
			}
			inGroup = true
		}
	}
	return !inGroup && stat.Mode&permission != 0
}

// readACL returns the entries of a file's ACL, or none if it has only its mode.
func readACL(path string) ([]aclEntry, error) {
	const maxAttribute, versionLen, entryLen = 64 << 10, 4, 8
	buf := make([]byte, maxAttribute)
	n, err := unix.Getxattr(path, "system.posix_acl_access", buf)
	if errors.Is(err, unix.ENODATA) || errors.Is(err, unix.EOPNOTSUPP) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}

	entries := make([]aclEntry, n/entryLen)
	_, err = binary.Decode(buf[versionLen:], binary.LittleEndian, entries)
	return entries, err
}
