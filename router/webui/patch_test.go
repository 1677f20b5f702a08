package webui

import (
	"reflect"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"weft/api/report"
)

// A snapshot omits a zero time, so a patch must delete the field. The browser would show it as a date in the year 1.
func TestPatchDeletesZeroTime(t *testing.T) {
	connected := report.Client{Name: "laptop", LastHandshake: time.Unix(1, 0)}
	suspended := report.Client{Name: "laptop"}

	patch := mergePatch(reflect.ValueOf(connected), reflect.ValueOf(suspended))
	got := merged(asJSON(t, connected), asJSON(t, patch))
	if diff := cmp.Diff(asJSON(t, suspended), got); diff != "" {
		t.Errorf("the page lacks (-) or has wrongly (+):\n%s", diff)
	}
}
