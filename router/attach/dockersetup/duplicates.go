package dockersetup

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"weft/api/report"
	"weft/docker"
	"weft/internal/abridge"
	"weft/internal/advice"
)

// Before version 25, Docker accepts a second network of the same name, and then refuses that name as ambiguous. weft
// itself causes that if a router exits while Docker holds its request, and the next router repeats the request.

const (
	// duplicateRetryInterval is how often duplicates are checked again. Removing their last container changes no
	// network.
	duplicateRetryInterval = 10 * time.Second
	// maxDuplicates limits the IDs in a notice.
	maxDuplicates = 8
	shortIDLength = 12 // characters, as Docker prints them
)

// removeDuplicates removes the unused copies of weft's own networks, and reports all other duplicates of weft networks
// as notices. It returns the names that remain ambiguous.
func (nw *Network) removeDuplicates(ctx context.Context) (ambiguous []string, err error) {
	nw.createMu.Lock()
	defer nw.createMu.Unlock()

	all, err := nw.opts.Docker.NetworkConfigs(ctx, "")
	// Docker may have stored settings of another driver that its client cannot decode. Then only weft's networks are
	// listed.
	if err != nil {
		nw.opts.Log.Debug("cannot look for duplicates among the networks of other drivers", "err", err)
		all, err = nw.opts.Docker.NetworkConfigs(ctx, driverName)
	}
	if err != nil {
		return nil, err
	}

	byName := map[string][]docker.NetworkConfig{}
	for _, n := range all {
		byName[n.Name] = append(byName[n.Name], n)
	}

	// A name stays ambiguous if its networks differ or are in use. That concerns weft only if one of them has its
	// driver.
	var notices []report.Notice
	for _, name := range slices.Sorted(maps.Keys(byName)) {
		remaining := nw.removeCopies(ctx, byName[name])
		isWeft := func(n docker.NetworkConfig) bool { return n.Driver == driverName }
		if len(remaining) > 1 && slices.ContainsFunc(remaining, isWeft) {
			ambiguous = append(ambiguous, name)
			notices = append(notices, duplicateNotice(remaining))
		}
	}

	nw.duplicateNotices.Store(&notices)
	return ambiguous, nil
}

// removeCopies takes networks of one name, removes those that weft itself has created twice, and returns the rest. It
// keeps at least one of weft's own.
func (nw *Network) removeCopies(ctx context.Context, namesakes []docker.NetworkConfig) (left []docker.NetworkConfig) {
	copies := 0
	for _, n := range namesakes {
		if nw.isAsCreated(n) {
			copies++
		}
	}

	for _, n := range namesakes {
		if copies > 1 && nw.isAsCreated(n) {
			if removed := nw.removeCopy(ctx, n); removed {
				copies--
				continue
			}
		}
		left = append(left, n)
	}
	return left
}

// removeCopy removes a network unless a container uses it, and reports whether it did.
func (nw *Network) removeCopy(ctx context.Context, n docker.NetworkConfig) bool {
	removed, err := nw.opts.Docker.RemoveNetwork(ctx, n.ID, driverName)
	if err != nil {
		nw.opts.Log.Warn("cannot remove a duplicate Docker network; retrying",
			"network", n.Name, "id", n.ID, "err", err)
	}
	if removed {
		nw.opts.Log.Info("removed a duplicate Docker network", "network", n.Name, "id", n.ID)
	}
	return removed
}

// isAsCreated reports whether a network has exactly the settings that weft gives the network of that name.
func (nw *Network) isAsCreated(n docker.NetworkConfig) bool {
	isDefault := n.Name == driverName && n.Subnet == nw.opts.Space.DefaultSubnet()
	isOwn := isDefault || n.Name == NetworkName(n.Subnet)
	customized := n.Internal || n.IPv6 || n.Range.IsValid() || len(n.Reserved) > 0 || len(n.Options) > 0
	return n.Driver == driverName && isOwn && !customized
}

func duplicateNotice(namesakes []docker.NetworkConfig) report.Notice {
	var ids []string
	for _, n := range namesakes {
		ids = append(ids, n.ID[:min(len(n.ID), shortIDLength)])
	}
	slices.Sort(ids)

	return report.Notice{
		Code: report.NoticeNetworkConflict,
		Message: fmt.Sprintf("Docker has %d networks named %s, so it refuses that name as ambiguous: %s",
			len(ids), namesakes[0].Name, abridge.List(ids, maxDuplicates, " and ")),
		Hint: "choose the one to remove, remove the containers that `docker ps --all --filter network=ID` lists, " +
			"and then run: docker network rm ID" + advice.ContainerLoss,
	}
}
