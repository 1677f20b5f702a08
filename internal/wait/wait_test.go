package wait

import (
	"context"
	"errors"
	"testing"
)

func TestKeyed(t *testing.T) {
	var k Keyed
	unlock, err := k.Lock(t.Context(), "c")
	if err != nil {
		t.Fatal(err)
	}

	if _, ok := k.Try("c"); ok {
		t.Error("a locked key was taken")
	}
	if free, ok := k.Try("d"); !ok {
		t.Error("another key was not")
	} else {
		free()
	}

	ctx, cancel := context.WithCancelCause(t.Context())
	gone := errors.New("gone")
	cancel(gone)
	if _, err := k.Lock(ctx, "c"); !errors.Is(err, gone) {
		t.Errorf("a wait that was ended returned %v", err)
	}

	called := 0
	k.WhenFree("c", func() { called++ })
	k.WhenFree("c", func() { called += 10 })
	if called != 0 {
		t.Error("called while the key was locked")
	}
	unlock()
	if called != 10 {
		t.Errorf("the last of two calls counts, got %d", called)
	}

	if free, ok := k.Try("c"); !ok {
		t.Error("an unlocked key was not taken")
	} else {
		free()
	}
}

func TestUntil(t *testing.T) {
	var b Broadcast
	tries := 0
	first := make(chan struct{})
	go func() {
		<-first
		b.Wake()
	}()

	if err := b.Until(t.Context(), func() bool {
		tries++
		if tries == 1 {
			close(first)
		}
		return tries == 2
	}); err != nil || tries != 2 {
		t.Errorf("%d tries, %v", tries, err)
	}

	ctx, cancel := context.WithCancel(t.Context())
	if err := b.Until(ctx, func() bool { cancel(); return false }); !errors.Is(err, context.Canceled) {
		t.Errorf("ended with %v", err)
	}
}
