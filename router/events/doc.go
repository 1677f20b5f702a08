// Package events keeps the history behind `weft events`. Each host records the changes that it makes or sees, and any
// host lists those of the whole mesh by asking the others. Nothing is replicated.
//
// The package detects nothing. Components report a change where they log it, through package internal/event and the
// logger of [Recorder.Logger]. [History] answers for the mesh: [History.Latest] returns the latest events for the web
// UI, and its route serves the command.
//
// # The file
//
// [File] has one event per line as JSON, oldest first. It is never synced, and lines that cannot be read are skipped,
// so it may be lost, truncated or corrupt. When it is full, it is rewritten with the latest events of each name.
//
// # Clocks
//
// Times only order and select events for people. Each answer carries its host's clock, by which the asking host
// corrects the times. A follower instead has a cursor with a position for each host, which counts that host's events.
//
// # Concurrency
//
// Recording only appends to memory, and wakes [Recorder.Run], which writes the file. All methods but Load are
// safe for concurrent use.
package events
