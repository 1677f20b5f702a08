package docker

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"

	"github.com/containerd/errdefs"
	"github.com/moby/moby/client"
)

var (
	// ErrNotFound means that Docker has no such container or network.
	ErrNotFound = errors.New("no such container")

	// ErrAmbiguous means that an ID prefix matches several containers. It also matches ErrNotFound.
	ErrAmbiguous error = ambiguousError{}

	// ErrUnavailable means that Docker is unreachable or closed the connection. It is returned together with the
	// cause.
	ErrUnavailable = errors.New("docker engine is not available")
)

type ambiguousError struct{}

func (ambiguousError) Error() string        { return "the ID prefix matches several containers" }
func (ambiguousError) Is(target error) bool { return target == ErrNotFound }

// translateError maps the library's errors to those of this package.
func translateError(ctx context.Context, err error) error {
	switch {
	case err == nil, ctx.Err() != nil: // check ctx, because a dial timeout is a DeadlineExceeded too
		return err
	case isUnavailable(err):
		return fmt.Errorf("%w: %w", ErrUnavailable, err)
	case strings.Contains(strings.ToLower(err.Error()), "multiple ids found with provided prefix"):
		return ErrAmbiguous // status 500 before Docker 23, and 400 since
	case errdefs.IsNotFound(err):
		return ErrNotFound
	}
	return err
}

func isUnavailable(err error) bool {
	// A truncated response is reported by the JSON decoder, and the library does not classify it.
	_, network := errors.AsType[net.Error](err)
	return client.IsErrConnectionFailed(err) || errdefs.IsUnavailable(err) ||
		network || errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF)
}

// isWrongVersion reports whether Docker rejected an API version that was negotiated with a different release.
func isWrongVersion(err error) bool {
	return errdefs.IsInvalidArgument(err) && strings.Contains(err.Error(), "client version")
}
