package statefile

import (
	"fmt"
	"os"

	"weft/router/statefile/statedb"
)

// waitedSuffix, after MarkName, names a second file in the format of the mark. It vouches for nothing: it only spares
// the next router a wait that this one has completed. Like the mark, it is void after a reboot, a pause of over
// MaxPause, or the restore of an older state file.
const waitedSuffix = ".waited"

// RecordWait records that this host has waited long enough for a peer to confirm its state. After a restart, the state
// is still possibly stale, but Staleness reports that it has been so for long. RecordWait does nothing if the state is
// up to date, new or contradicted.
func (f *File) RecordWait() {
	f.mu.Lock()
	defer f.mu.Unlock()
	merelyAbsent := f.staleness != upToDate && f.staleness != New && !f.stalenessStored
	if merelyAbsent && !f.waitRecorded && !f.stopped {
		f.waitRecorded = true
		f.touchWaitLocked()
	}
}

// ForgetWait makes the next router wait again. Call it before the tunnels go down, because peers cannot reach this
// host from then on.
func (f *File) ForgetWait() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.stopped = true
	f.dropWaitLocked()
}

// takeWait reports whether the last router has recorded a wait that still counts, and removes the record.
func (f *File) takeWait() (waited bool, err error) {
	waited = f.stalenessFromMark(f.markPath+waitedSuffix) == upToDate
	return waited, f.removeWait()
}

// touchWaitLocked keeps the record current. If that fails, the next router waits again, and Close returns the error.
func (f *File) touchWaitLocked() {
	if !f.waitRecorded {
		return
	}
	if f.staleness == upToDate {
		f.dropWaitLocked()
		return
	}

	seq, err := f.Sequence()
	if err == nil {
		err = os.WriteFile(f.markPath+waitedSuffix, f.formatMarkLocked(seq), 0o600)
	}
	if err != nil {
		f.deferredErr = fmt.Errorf("record the wait for a peer: %w", err)
		_ = f.removeWait()
	}
}

func (f *File) dropWaitLocked() {
	f.waitRecorded = false
	if err := f.removeWait(); err != nil {
		f.deferredErr = err
	}
}

func (f *File) removeWait() error {
	return statedb.RemoveFile(f.markPath+waitedSuffix, "the record of the wait for a peer")
}
