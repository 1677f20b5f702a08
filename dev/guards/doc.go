// Package guards checks that each guard behind a promise of SECURITY.md or an invariant of ARCHITECTURE.md has a test
// that fails without it. It has only tests.
//
// The files rows_*.go list the guards. TestRowsApply checks, without building anything, that every row still fits the
// code. TestGuards is the stage "guards" of `make test-long`. It runs each row's test with the guard, where it must
// pass, and without it, where it must fail. As root, select a group or a row like this:
//
//	WEFT_LONG=1 go test ./dev/guards -run 'TestGuards/wireguard/mac1'
//
// The table in invariants_test.go names the rows of each invariant, and says why an invariant or a part of it has none.
//
// A build for each row would take most of the time. So all edits of a group are compiled into one test binary, through
// an overlay, and an environment variable activates one of them. The source tree is never changed.
package guards
