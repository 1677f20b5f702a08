package attach

import "cmp"

// logAttrs returns the attributes that identify a container in the log, followed by more.
func (a *attachment) logAttrs(more ...any) []any {
	attrs := []any{"container", shortKey(a.Key), "name", cmp.Or(a.Name, a.listedName), "addrs", a.Addrs}
	return append(attrs, more...)
}

// logStart writes the one line of a start on weft networks, however many there are. That happens when the attachment
// ceases to be starting: Docker reports the container as running, or it has exited before that.
func (cs *Containers) logStart(a *attachment) {
	cs.o.Log.Info("container joined the mesh", a.logAttrs()...)
}
