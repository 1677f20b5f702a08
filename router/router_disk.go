package router

import (
	"context"

	"weft/api"
)

// watchDisk stops the router when the state file becomes unusable, because writes that it believes to have failed
// may have reached the file. The next start trusts the file, as after a crash.
func (r *Router) watchDisk(ctx context.Context) error {
	err := r.db.Watch(ctx)
	if err == nil {
		return nil
	}
	return &api.Error{
		Msg:      "the router is exiting because of a disk failure; its tunnels stay up",
		Err:      err,
		HintText: "check the kernel log (`dmesg`); after repairing the disk: weft start",
	}
}
