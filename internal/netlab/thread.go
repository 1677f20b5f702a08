package netlab

import (
	"errors"
	"fmt"
	"os"
	"runtime"

	"golang.org/x/sys/unix"
)

// onThread runs f on an OS thread that nothing else will use afterwards, so
// that f may change the thread's namespaces. Goroutines started by f run on
// other threads, outside.
func onThread(f func() error) error {
	done := make(chan error, 1)
	go func() {
		runtime.LockOSThread()
		if unix.Gettid() == unix.Getpid() {
			// The main thread cannot be thrown away, and /proc/self shows its
			// namespaces. It is kept busy here while another one does the work.
			done <- onThread(f)
			runtime.UnlockOSThread()
			return
		}

		err := errors.New("function ended its goroutine")
		defer func() { done <- err }()
		err = f()
		// Returning while locked makes the runtime end the thread.
	}()
	return <-done
}

// InNetNS runs f on a thread in the network namespace at path, such as a container's /proc/PID/ns/net. Sockets that
// f opens stay in that namespace.
func InNetNS(path string, f func() error) error {
	return onThread(func() error { return visitNetNS(path, f) })
}

// visitNetNS runs f in a network namespace. The calling thread, which must be one of onThread's, leaves it before
// returning, so that it does not keep the namespace alive while it exits.
func visitNetNS(path string, f func() error) error {
	own, err := os.Open("/proc/thread-self/ns/net")
	if err != nil {
		return err
	}
	defer own.Close()

	ns, err := os.Open(path)
	if err != nil {
		return err
	}
	defer ns.Close()

	if err := unix.Setns(int(ns.Fd()), unix.CLONE_NEWNET); err != nil {
		return fmt.Errorf("enter %s: %w", path, err)
	}
	// An error is harmless, because the thread exits in any case.
	defer func() { _ = unix.Setns(int(own.Fd()), unix.CLONE_NEWNET) }()
	return f()
}
