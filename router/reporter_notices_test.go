package router

import (
	"strings"
	"testing"
	"time"

	"weft/router/report"
)

func TestOverloadNotices(t *testing.T) {
	if got := overloadNotices(30*time.Millisecond, 2*time.Second); got != nil {
		t.Errorf("a short backoff is reported: %v", got)
	}
	got := overloadNotices(60*time.Millisecond, 5*time.Second)
	if len(got) != 1 || got[0].Code != report.NoticeOverloaded || !strings.Contains(got[0].Message, "60ms for a CPU") ||
		!strings.Contains(got[0].Message, "5s later") {
		t.Errorf("overloadNotices = %v, want one with both delays", got)
	}
}
