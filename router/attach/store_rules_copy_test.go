package attach

import (
	"context"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"

	"weft/api/report"
)

func TestFailedFirstCopyOfRulesBlocksNothing(t *testing.T) {
	const db = "db"
	h := newRealHost(t)
	h.stored(withAddr(1, attachment{Key: db, Access: onlyAPI}))
	path := filepath.Join(h.stateDir, KeptRulesFile)
	h.reload(func() {
		if err := os.Remove(path); err != nil {
			t.Fatal(err)
		}
	})
	h.store.txData.keptRules.path = filepath.Join(h.stateFile(), "below a file")

	h.adoptRunning()
	if err := h.store.txData.adoptErr; err != nil {
		t.Fatalf("allocation is blocked: %v", err)
	}
	if err := h.store.update(db, func(a *attachment) { a.Name = "renamed" }); err != nil {
		t.Errorf("a change that keeps the rules has failed: %v", err)
	}
	if err := h.store.update(db, func(a *attachment) { a.Access.Rules = "*" }); err == nil {
		t.Error("new rules were accepted without a copy")
	}

	poll := func() {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), 3*namespacePollInterval)
			defer cancel()
			h.watcher.watchNamespaces(ctx)
		})
	}
	poll()
	h.wantRules("without the copy", map[string]Access{db: onlyAPI})
	if got := h.LabelNotices(); len(got) != 1 || got[0].Code != report.NoticeAccessUncopied {
		t.Errorf("without the copy, the notices are %v", got)
	}

	h.store.txData.keptRules.path = path
	poll()
	if got := h.LabelNotices(); len(got) > 0 {
		t.Errorf("after the retry, the notices are %v", got)
	}

	h.reload(h.loseState)
	h.stored(withAddr(1, attachment{Key: db}))
	h.wantRules("after the retry and a loss", map[string]Access{db: onlyAPI})
}
