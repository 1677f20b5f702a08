package router

import (
	"testing"
	"testing/synctest"

	"weft/router/core"
)

func TestVerificationDetectsAStaleResult(t *testing.T) {
	for name, tt := range map[string]struct {
		afterFull func(*Router)
		wantPanic bool
	}{
		"nothing has changed":        {func(*Router) {}, false},
		"a change without a cause":   {func(r *Router) { r.opts.MTU-- }, true},
		"a change with a weak cause": {func(r *Router) { r.opts.MTU--; r.reconciler.Changed(core.Workloads) }, true},
		"a change with its cause":    {func(r *Router) { r.opts.MTU--; r.reconciler.Changed(core.Other) }, false},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRouter(t, func(r *Router) { r.opts.MTU = 1400 })
			r.reconciler.computeView()
			r.reconciler.pending.Store(0)
			tt.afterFull(r)

			partial := r.reconciler.computeLocalView(true)
			if !partial.isPartial {
				t.Fatal("the view reuses nothing")
			}
			synctest.Test(t, func(t *testing.T) {
				defer func() {
					if problem := recover(); (problem != nil) != tt.wantPanic {
						t.Errorf("the panic is %v, want one: %t", problem, tt.wantPanic)
					}
				}()
				r.reconciler.compareWithFull(partial, false)
			})
		})
	}
}
