package webui

import (
	"context"

	"weft/api"
)

// maxStreams is how many streams can be open. A visible browser tab has one, which costs a report a second.
const maxStreams = 32

// streamSlots is a semaphore with an element for each open stream.
type streamSlots chan struct{}

// admitStream refuses a stream if too many are open. The stream that it returns must be run: it holds its place until
// it ends.
func (open streamSlots) admitStream(stream api.Stream) (any, error) {
	select {
	case open <- struct{}{}:
	default:
		return nil, api.Unavailable("close some browser tabs", "the web UI already has %d clients", cap(open))
	}

	return api.Stream(func(ctx context.Context, write func(any) error) error {
		defer func() { <-open }()
		return stream(ctx, write)
	}), nil
}
