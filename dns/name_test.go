package dns

import (
	"strings"
	"testing"
)

func TestInvalidCharacterIsNamedWhole(t *testing.T) {
	_, err := ParseName("José.weft.local", "weft.local")
	if err == nil || !strings.Contains(err.Error(), "contains 'é'") {
		t.Errorf("got %v, want an error that names the é", err)
	}
}
