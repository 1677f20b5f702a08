package mesh

import "sync"

// A starter runs work in a new goroutine, unless too many of its goroutines are running. It reports whether it did, and
// never waits.
type starter func(work func()) bool

// newStarter returns a starter that runs up to limit goroutines at a time, as part of wg.
func newStarter(wg *sync.WaitGroup, limit int) starter {
	busy := make(chan struct{}, limit)
	return func(work func()) bool {
		select {
		case busy <- struct{}{}:
		default:
			return false
		}
		wg.Go(func() {
			work()
			<-busy
		})
		return true
	}
}
