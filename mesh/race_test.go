//go:build race

package mesh

// Using testing/synctest with the race detector can crash the runtime (golang/go#76691). Bubbles therefore run
// without the detector, and only the real-time scenarios run with it.
const raceEnabled = true
