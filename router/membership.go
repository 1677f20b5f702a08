package router

import (
	"context"
	"net/netip"

	"weft/router/membership"
	"weft/router/statefile/statedb"
)

// ErrNothingToResume is returned by New for Options.Resume on a host that has neither a mesh nor peers to join.
var ErrNothingToResume = membership.ErrNothingToResume

// UseInvitation redeems an invitation in Options.Token, and replaces it with the token that the inviting host
// returns. It tries Options.Named as well as the invitation's own addresses.
//
// If that fails, a host that already has the mesh's secret starts with the stored one, because its launch command
// may still contain an expired invitation.
func UseInvitation(ctx context.Context, o Options) (Options, error) {
	token, err := membership.UseInvitation(ctx, o.membershipOptions())
	o.Token = token
	return o, err
}

// WriteFileDurable atomically replaces path with a file of mode 0600, and syncs it. After a crash, path has either
// its old or its new contents.
func WriteFileDurable(path string, b []byte) error { return statedb.WriteFile(path, b) }

// membershipOptions returns the options that package membership needs.
func (o Options) membershipOptions() membership.Options {
	checkRange := func(p netip.Prefix) error { return checkForwards(o, p) }
	return membership.Options{
		StateDir:        o.StateDir,
		RunDir:          o.RunDir,
		Port:            o.Port,
		Log:             o.Log,
		Password:        o.Password,
		LiteralPassword: o.LiteralPassword,
		WeakPassword:    o.WeakPassword,
		Token:           o.Token,
		Targets:         o.Targets,
		Named:           o.Named,
		Resume:          o.Resume,
		NoDiscovery:     o.NoDiscovery,
		Range:           o.Range,
		RangeSet:        o.RangeSet,
		DefaultSubnet:   o.DefaultSubnet,
		Init:            o.Init,
		DefaultRange:    DefaultRange,
		CheckRange:      checkRange,
	}
}
