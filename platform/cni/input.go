package cni

import (
	"encoding/json"
	"io"
	"os"

	"github.com/containernetworking/cni/pkg/types"
)

// maxConfigSize limits the size of a configuration, in bytes. For GC, one lists all valid attachments of its network.
const maxConfigSize = 4 << 20

// readConfig reads a configuration of at most maxConfigSize bytes.
func readConfig(r io.Reader) ([]byte, *types.Error) {
	data, err := io.ReadAll(io.LimitReader(r, maxConfigSize+1))
	if err != nil {
		return nil, types.NewError(types.ErrIOFailure, "cannot read the configuration", err.Error())
	}
	if len(data) > maxConfigSize {
		return nil, errTooLarge
	}
	return data, nil
}

// minimalDelConfig reduces any input to a valid configuration with the same run directory. A runtime calls DEL after
// ADD has rejected a configuration, and retries until it succeeds.
func minimalDelConfig(data []byte) []byte {
	var c struct {
		Version string `json:"cniVersion"`
		Name    string `json:"name"`
		RunDir  string `json:"runDir"`
	}
	// Despite an error, this sets the fields that have the right type.
	_ = json.Unmarshal(data, &c)
	c.Version, c.Name = supportedVersions[len(supportedVersions)-1], Type
	data, _ = json.Marshal(c) // strings always encode
	return data
}

// replaceStdin reads the configuration of a command, and makes it the standard input again. Package skel reads only
// from there, without a limit.
func replaceStdin(command string) *types.Error {
	if command == "VERSION" {
		return nil
	}

	data, failure := readConfig(os.Stdin)
	if command == "DEL" {
		// DEL must succeed with any input, even one that could not be read.
		data = minimalDelConfig(data)
	} else if failure != nil {
		return failure
	}

	// A pipe holds less than the largest configuration, so a goroutine fills it.
	r, w, err := os.Pipe()
	if err != nil {
		return types.NewError(types.ErrIOFailure, "cannot read the configuration", err.Error())
	}
	os.Stdin = r
	// This goroutine exits when skel has read everything, or with the process.
	go func() {
		defer w.Close()
		_, _ = w.Write(data) // skel reports a truncated configuration
	}()
	return nil
}
