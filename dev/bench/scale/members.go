package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"

	"weft/dev/bench/scale/stubs"
	"weft/internal/netlab"
)

// The members run in a process of their own, so that their CPU time can be told apart. It answers requests on its
// standard input and output, in JSON.
const (
	askToken  = "token"
	askCounts = "counts"
	askStart  = "start" // starts a container, and returns its name
)

// serveMembers is that process. It returns when its standard input is closed.
func serveMembers(n int) error {
	fleet, err := stubs.Start(n, containers, slog.Default().With("members", n))
	in, out := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)

	for err == nil {
		var request string
		var reply any
		switch err = in.Decode(&request); request {
		case askToken:
			reply = fleet.Token()
		case askCounts:
			reply = fleet.Counts()
		case askStart:
			reply, err = fleet.StartContainer()
		}
		if err == nil {
			err = out.Encode(reply)
		}
	}

	if errors.Is(err, io.EOF) {
		return nil
	}
	return err
}

// members is the benchmark's end of that process.
type members struct {
	pid      int
	requests *json.Encoder
	replies  *json.Decoder
}

// startMembers starts the process on a host. It ends with the host's lab.
func startMembers(ctx context.Context, h *netlab.Host, n int) (*members, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}

	cmd := h.Command(ctx, self, "-serve", fmt.Sprint(n))
	cmd.Stderr = os.Stderr
	requests, err1 := cmd.StdinPipe()
	replies, err2 := cmd.StdoutPipe()
	if err := errors.Join(err1, err2, cmd.Start()); err != nil {
		return nil, fmt.Errorf("start the members: %w", err)
	}
	return &members{cmd.Process.Pid, json.NewEncoder(requests), json.NewDecoder(replies)}, nil
}

func (m *members) ask(request string, reply any) error {
	err := m.requests.Encode(request)
	if err == nil {
		err = m.replies.Decode(reply)
	}
	if err != nil {
		return fmt.Errorf("request %q from the members: %w", request, err)
	}
	return nil
}
