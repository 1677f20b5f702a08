package statefile

import (
	"cmp"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"weft/router/statefile/statedb"
)

// A Staleness is the reason why the state may be stale, or "" if it is up to date. A host with stale state may have
// forgotten addresses that it allocated or granted, or its peers may have declared it dead.
type Staleness string

// upToDate is the Staleness of a state that is not in doubt.
const upToDate Staleness = ""

// With these reasons, the state is probably up to date. Any other reason is a contradiction: evidence that the
// state is stale. A contradiction is stored in the state file until both Confirm and Adopt have been called.
const (
	New      Staleness = "the state file is new"
	Rebooted Staleness = "the host was rebooted, or its last router met no peer"
	Away     Staleness = "the router was not running for a while"
	Asleep   Staleness = "the router did not run for a while, as when a host is suspended"
)

// MayLack is the Staleness for a state file with a corrupt page.
const MayLack Staleness = "a page of the state file was damaged, and its last change may be missing"

// isContradiction reports whether d is evidence that the state is stale.
func (s Staleness) isContradiction() bool {
	return s != upToDate && s != New && s != Rebooted && s != Away && s != Asleep
}

const (
	// MarkName is the name of the mark, a file in the run directory, which a reboot empties. The mark records the
	// state file's last sequence number and when this host was last running. At the next start, a state file that
	// has reached that sequence number is up to date.
	//
	// The mark is fixed-width text: the state file's random name, the sequence number, the seconds since boot, and
	// the boot ID.
	MarkName = "mark"
	// MaxPause is how long a host may be paused before its state counts as possibly stale. It is well below the
	// time after which peers may declare the host dead.
	MaxPause = 30 * time.Second

	bucket       = "router"
	keyName      = "name"  // the state file's random name
	keyStaleness = "doubt" // a contradiction, until the state is confirmed
)

// File is the open state file. Every write also updates the mark.
type File struct {
	*statedb.DB
	Damaged string               // message about a corrupt file that was set aside, or ""
	Clock   func() time.Duration // time since boot, including suspend

	markPath, randomName, bootID string

	mu              sync.Mutex // guards the fields below
	staleness       Staleness
	staleSince      time.Time     // when the staleness began
	stalenessStored bool          // the state file has keyStaleness
	adopted         bool          // see Adopt
	awakeAt         time.Duration // what Clock was when this host was last known to be awake
	markFile        *os.File      // the mark
	deferredErr     error         // the last failure to update the mark, the wait or keyStaleness; Close returns it
	waitRecorded    bool          // see RecordWait
	stopped         bool          // see ForgetWait
}

// Open opens the state file and compares it with the mark. A contradiction is stored in the file for the next
// start. The mark is then kept, in case the same old copy is restored again.
func Open(stateDir, runDir string) (*File, error) {
	db, damaged, err := openDB(filepath.Join(stateDir, Name))
	if err != nil {
		return nil, err
	}

	f := &File{
		DB:         db,
		Damaged:    damaged,
		Clock:      sinceBoot,
		markPath:   filepath.Join(runDir, MarkName),
		bootID:     bootID(),
		awakeAt:    sinceBoot(),
		staleSince: time.Now(),
	}
	if err := f.determineStaleness(); err != nil {
		return nil, errors.Join(err, db.Close())
	}
	return f, nil
}

// determineStaleness sets f.staleness at startup: whether the state file may lack changes that this host has made, as
// after a restore from a backup. It compares the file with the mark, a note of the last change that a running router
// keeps in the run directory, which a reboot empties. There are three outcomes:
//
//	upToDate              the mark is recent, and matches the file
//	New, Rebooted, Away   there is no recent mark, but the file is probably up to date
//	a contradiction       there is evidence against the file, such as a mark that is ahead of it
//
// Except after a contradiction, it also inherits what the last router had established, and removes its mark.
func (f *File) determineStaleness() error {
	stored, err := f.Load(bucket)
	if err != nil {
		return err
	}
	f.randomName = string(stored[keyName])

	// A host whose state may be stale waits a few seconds for a peer. If the last router has done that, it has left a
	// record beside the mark. takeWait removes that now, whatever the outcome.
	alreadyWaited, err := f.takeWait()
	if err != nil {
		return err
	}

	// A contradiction that an earlier start has found remains until the state is confirmed.
	if earlier := stored[keyStaleness]; len(earlier) > 0 {
		f.staleness, f.stalenessStored = Staleness(earlier), true
		return nil
	}

	if f.randomName == "" {
		// A new state file gets a random name, by which a mark identifies it.
		f.staleness, f.randomName = New, rand.Text()[:16]
		if err := f.store(keyName, f.randomName); err != nil {
			return err
		}
	} else {
		f.staleness = f.stalenessFromMark(f.markPath)
		// A corrupt page in the file is a contradiction, whatever the mark says.
		if f.MayLack() {
			f.staleness = MayLack
		}
	}

	// Store a contradiction, because a reboot would remove the mark that revealed it.
	if f.staleness.isContradiction() {
		f.stalenessStored = true
		return f.store(keyStaleness, string(f.staleness))
	}
	return f.inheritFromLastRouter(alreadyWaited)
}

// store writes one key of this package to the state file. Unlike Apply, it leaves the mark alone.
func (f *File) store(key, value string) error {
	return Unwritten(f.DB.Apply(bucket, map[string][]byte{key: []byte(value)}, nil))
}

// inheritFromLastRouter spares this router the steps that the last one has completed, and removes its mark. There must
// be no contradiction. alreadyWaited says that the last router has finished its wait for a peer.
func (f *File) inheritFromLastRouter(alreadyWaited bool) error {
	// With these two outcomes, there is a mark from this boot. A router writes one only after Adopt, so the state has
	// the addresses of all running containers.
	f.adopted = f.staleness == upToDate || f.staleness == Away

	// Do not wait for a peer twice after one reboot. Callers measure the wait from staleSince, so the zero time makes
	// it look long over.
	if alreadyWaited && f.staleness == Rebooted {
		f.staleSince = time.Time{}
	}

	// The state may change before a new mark is written: the old one must not count then.
	return statedb.RemoveFile(f.markPath, "mark")
}

// stalenessFromMark compares the state file with the mark at path, in which a router of this boot has noted its last
// change. It returns upToDate if the state file has that change and the mark is recent, or else why it may be stale.
func (f *File) stalenessFromMark(path string) Staleness {
	b, err := os.ReadFile(path)
	switch {
	case os.IsNotExist(err):
		// A router that fails to start, or meets no peer, leaves no mark either.
		return Rebooted
	case err != nil:
		return Staleness(err.Error())
	}

	// The fields are the state file's name, its sequence number, the seconds since boot, and the boot ID.
	fields := strings.Fields(string(b))
	switch {
	case len(fields) != 4 || fields[3] != f.bootID:
		// The router was killed before it wrote the mark, or the directory outlives reboots.
		return Rebooted
	case fields[0] != f.randomName:
		return "the mark in the run directory belongs to another state file"
	}

	markedSeq, seqErr := strconv.ParseUint(fields[1], 10, 64)
	markedAt, timeErr := strconv.ParseInt(fields[2], 10, 64)
	fileSeq, fileErr := f.Sequence()
	switch age := f.Clock() - time.Duration(markedAt)*time.Second; {
	case seqErr != nil || timeErr != nil || fileErr != nil:
		return "the mark in the run directory cannot be read"
	case fileSeq < markedSeq:
		return "the state file is an older copy: it lacks changes that were made to it"
	case age < 0 || age > MaxPause:
		return Away
	}
	return upToDate
}

// sinceBoot returns the time since the boot, time in suspend included.
func sinceBoot() time.Duration {
	var t unix.Timespec
	// This never fails with this clock. If it did, no mark would count.
	if err := unix.ClockGettime(unix.CLOCK_BOOTTIME, &t); err != nil {
		return 0
	}
	return time.Duration(t.Nano())
}

// bootID returns the kernel's ID of this boot; "-" if it has none.
func bootID() string {
	b, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		return "-"
	}
	return strings.TrimSpace(string(b))
}

// Apply writes changes to the state file, and then updates the mark.
func (f *File) Apply(bucket string, put map[string][]byte, del []string) error {
	if err := f.DB.Apply(bucket, put, del); err != nil {
		return Unwritten(err)
	}
	f.Touch()
	return nil
}

// Staleness returns why the state may be stale, and since when. That time is zero if an earlier router has waited for a
// peer already: see RecordWait.
func (f *File) Staleness() (Staleness, time.Time) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.staleness, f.staleSince
}

// Confirm marks the state as up to date, as of the last clock check. Slept still reports a later suspend.
func (f *File) Confirm() { f.updateAndSettle(func() { f.staleness = upToDate }) }

// Adopt records that the state includes the addresses of all running containers. No mark is written before then,
// because the next start would trust the state and remove the missing addresses from their containers.
func (f *File) Adopt() { f.updateAndSettle(func() { f.adopted = true }) }

// IsAdopted reports whether the state has all addresses of running containers.
func (f *File) IsAdopted() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.adopted
}

// updateAndSettle applies change, and deletes a stored contradiction if that resolves it.
func (f *File) updateAndSettle(change func()) {
	f.mu.Lock()
	change()
	if f.stalenessStored && f.staleness == upToDate && f.adopted {
		if err := f.DB.Apply(bucket, nil, []string{keyStaleness}); err != nil {
			// The flag persists until the next start.
			f.deferredErr = fmt.Errorf("clear the stale-state flag: %w", err)
		} else {
			f.stalenessStored = false
		}
	}
	f.mu.Unlock()

	f.Touch()
}

// Touch is the router's heartbeat. It records that this host is awake in three places:
//
//   - in memory, so that Slept can detect a pause
//   - in the record of a completed wait for a peer, if RecordWait has made one
//   - in the mark, by which the next router can tell that the state file is current and the pause was short
//
// After a pause, it does nothing until Slept has reported that. If a write fails, Close returns the error. Unless a
// later write succeeds, the next start treats the state as possibly stale, which is safe.
func (f *File) Touch() {
	f.mu.Lock()
	defer f.mu.Unlock()

	if f.sleptLocked() {
		return
	}
	f.awakeAt = f.Clock()
	f.touchWaitLocked()

	if !f.keepsMarkLocked() {
		return
	}
	if err := f.writeMarkLocked(); err != nil {
		f.deferredErr = fmt.Errorf("write mark: %w", err)
		_ = os.Remove(f.markPath)
		// The next Touch must create a new mark, rather than write to the removed file.
		f.closeMarkLocked()
	}
}

// keepsMarkLocked reports whether this router writes the mark. The mark tells the next router to trust the state, so
// the state must be up to date, and have the addresses of all running containers.
func (f *File) keepsMarkLocked() bool { return f.staleness == upToDate && f.adopted }

// writeMarkLocked updates the mark, and leaves it open. It has a fixed width, so each write replaces all of it.
func (f *File) writeMarkLocked() error {
	seq, err := f.Sequence()
	if err != nil {
		return err
	}
	if f.markFile == nil {
		if f.markFile, err = os.OpenFile(f.markPath, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600); err != nil {
			return err
		}
	}
	_, err = f.markFile.WriteAt(f.formatMarkLocked(seq), 0)
	return err
}

func (f *File) closeMarkLocked() {
	if f.markFile != nil {
		_ = f.markFile.Close()
		f.markFile = nil
	}
}

// formatMarkLocked returns the content of the mark.
func (f *File) formatMarkLocked(seq uint64) []byte {
	return fmt.Appendf(nil, "%s %020d %020d %s\n", f.randomName, seq, int64(f.awakeAt/time.Second), f.bootID)
}

// Slept detects that this host was paused for longer than MaxPause, as by a suspend. Peers may have taken over its
// addresses meanwhile. So Slept flags the state as possibly stale, and removes the mark, the file that would tell the
// next router to trust the state. It returns true only once for each pause.
func (f *File) Slept() bool {
	f.mu.Lock()
	defer f.mu.Unlock()

	if !f.sleptLocked() {
		return false
	}

	f.awakeAt = f.Clock() // the pause is now reported

	// A host whose state may be stale waits a few seconds, from staleSince, for a peer to confirm it. It must wait
	// again, so drop the record of an earlier, completed wait.
	f.staleSince = time.Now()
	f.dropWaitLocked()

	// Remove only this router's own mark. An earlier router's may reveal that the state file is an old copy.
	if f.keepsMarkLocked() {
		f.closeMarkLocked()
		if err := statedb.RemoveFile(f.markPath, "mark"); err != nil {
			f.deferredErr = err
		}
	}

	// An earlier reason, which may be a contradiction, stays.
	f.staleness = cmp.Or(f.staleness, Asleep)
	return true
}

func (f *File) sleptLocked() bool { return f.Clock()-f.awakeAt > MaxPause }

// Close closes the file. The mark stays for the next start.
func (f *File) Close() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.closeMarkLocked()
	err := f.deferredErr
	// No mark is written from now on.
	f.adopted, f.waitRecorded, f.deferredErr = false, false, nil
	return errors.Join(err, f.DB.Close())
}
