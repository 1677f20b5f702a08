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
	if len(got) != 1 {
		t.Fatalf("overloadNotices = %+v, want one", got)
	}
	if got[0].Code != report.NoticeOverloaded {
		t.Errorf("Code = %v, want %v", got[0].Code, report.NoticeOverloaded)
	}
	if want := "60ms for a CPU"; !strings.Contains(got[0].Message, want) {
		t.Errorf("Message = %q, want it to contain %q", got[0].Message, want)
	}
	if want := "5s later"; !strings.Contains(got[0].Message, want) {
		t.Errorf("Message = %q, want it to contain %q", got[0].Message, want)
	}
}
