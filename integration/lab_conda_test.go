package integration

import (
	"path/filepath"
	"testing"

	"weft/internal/netlab"
)

// condaBin returns the directory with the programs of an environment that scripts/conda.sh installs.
// If the environment is missing, it skips the test, or fails it in CI.
func condaBin(t *testing.T, environment string) string {
	t.Helper()
	dir := filepath.Join("/var/cache/weft-test/conda", environment)
	netlab.Require(t, filepath.Join(dir, "packages"))
	return filepath.Join(dir, "bin")
}
