package admission

import "testing"

// Every local user can call a read-only route, and these reveal or replace the secret.
func TestRoutesNeedTheSocket(t *testing.T) {
	for _, r := range (Service{}).Routes() {
		if r.ReadOnly {
			t.Errorf("%s %s is open to all local users", r.Method, r.Path)
		}
	}
}
