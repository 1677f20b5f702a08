package membership

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"weft/api"
	"weft/internal/textinput"
	"weft/mesh/secret"
	"weft/router/statefile/statedb"
)

// TokenFile, in the state directory, holds the secret of the mesh.
const TokenFile = "token"

// RemoveToken removes the token file if it exists, so that the next launch starts as a newcomer.
func RemoveToken(dir string) error {
	return statedb.RemoveFile(filepath.Join(dir, TokenFile), "token")
}

// readToken returns the secret in the token file, or the zero value if there is no such file.
func readToken(dir string) (secret.Secret, error) {
	path := filepath.Join(dir, TokenFile)
	b, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return secret.Secret{}, nil
	}
	if err != nil {
		return secret.Secret{}, fmt.Errorf("read token: %w", err)
	}

	text, err := textinput.Decode(b)
	if err != nil {
		return secret.Secret{}, fmt.Errorf("read token %s: %w", path, err)
	}
	// An operator may have written the file, so surrounding white space and quotes are tolerated.
	t, err := secret.ParseToken(textinput.Value(text))
	if err != nil {
		return secret.Secret{}, &api.Error{
			Msg:      "the token file " + path + " is corrupt",
			Err:      err,
			HintText: "replace its contents with the output of `weft token` on another host of the mesh",
		}
	}
	return t.Secret, nil
}

func writeToken(dir string, s secret.Secret) error {
	old, err := readToken(dir)
	if err == nil && !old.IsZero() && old.Equal(s) {
		return nil
	}
	text := secret.Token{Secret: s}.Encode() + "\n"
	return statedb.WriteFile(filepath.Join(dir, TokenFile), []byte(text))
}
