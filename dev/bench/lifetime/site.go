package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"syscall"
	"time"

	"weft/api/report"
	"weft/dev/bench/harness"
	"weft/dev/bench/measure"
	"weft/dev/history"
	"weft/internal/netlab"
)

const (
	voters     = 3
	minWorkers = 60 // fewer do not make a router compact its oplog
	patience   = 10 * time.Minute
	pollEvery  = time.Second // a report costs the router CPU time
)

// site is one mesh.
type site struct {
	options
	workers int // that it has removed
	lab     *netlab.Lab
	members []*harness.Router // the first has created the mesh
	token   string
	result  result
}

func (s *site) newHost() (*harness.Router, error) {
	h, err := s.lab.Host(fmt.Sprint("host", len(s.lab.Hosts())+1), netlab.HostOptions{})
	return &harness.Router{Host: h, Binary: s.binary}, err
}

// await waits until check accepts the first host's report.
func (s *site) await(ctx context.Context, check func(report.Report) error) error {
	return harness.Await(patience, pollEvery, func() error {
		rep, err := s.members[0].Report(ctx)
		if err != nil {
			return err
		}
		return check(rep)
	})
}

// wear creates the mesh, and gives it its history in batches of equal size.
func (s *site) wear(ctx context.Context) error {
	first, err := s.newHost()
	if err != nil {
		return err
	}
	s.members = append(s.members, first)
	if err := first.Launch(ctx); err != nil {
		return err
	}
	if s.token, err = first.Weft(ctx, "token"); err != nil {
		return err
	}

	var past history.Workers
	left := s.workers
	for batches := (left + history.MaxWorkers - 1) / history.MaxWorkers; batches > 0; batches-- {
		n := left / batches
		if err := s.removeWorkers(ctx, &past, n); err != nil {
			return err
		}
		left -= n
		fmt.Fprintf(os.Stderr, "%d of %d workers are removed and forgotten\n", s.workers-left, s.workers)
	}
	return nil
}

// removeWorkers adds to the history, and waits until the router has compacted it and forgotten the workers.
func (s *site) removeWorkers(ctx context.Context, past *history.Workers, n int) error {
	first := s.members[0]
	if _, err := first.Weft(ctx, "stop"); err != nil {
		return err
	}

	fill := func(w *history.Writer) { w.RemovedWorkers(past, n) }
	if err := first.Do(func() error { return history.Write(s.token, fill) }); err != nil {
		return err
	}

	if err := first.Launch(ctx); err != nil {
		return err
	}
	return s.await(ctx, func(rep report.Report) error {
		// Each worker has added five entries to the first host's oplog.
		if log := rep.Router.Log; log.Hosts > 1 || log.Entries >= 5*n {
			return fmt.Errorf("%d entries of %d hosts remain", log.Entries, log.Hosts)
		}
		return nil
	})
}

// launchNew joins a new host to the mesh, and waits until it has address space.
func (s *site) launchNew(ctx context.Context) (*harness.Router, error) {
	r, err := s.newHost()
	if err != nil {
		return nil, err
	}
	if err := r.Join(ctx, s.token); err != nil {
		return nil, err
	}
	_, err = r.Weft(ctx, "prime")
	return r, err
}

func (s *site) addVoters(ctx context.Context) error {
	for len(s.members) < voters {
		r, err := s.launchNew(ctx)
		if err != nil {
			return err
		}
		s.members = append(s.members, r)
	}
	return nil
}

func (s *site) awaitVoters(ctx context.Context) error {
	return s.await(ctx, func(rep report.Report) error {
		s.result.entries = rep.Router.Log.Entries
		if n := len(rep.IPAM.Electors); n != voters {
			return fmt.Errorf("%d hosts vote", n)
		}
		return nil
	})
}

// awaitPeers waits until a router has its tunnels, and for the work that follows.
func (s *site) awaitPeers(ctx context.Context, r *harness.Router, peers int) error {
	err := harness.Await(patience, pollEvery, func() error {
		_, err := r.CheckPeers(ctx, peers)
		return err
	})
	time.Sleep(s.settle)
	return err
}

// restart kills the first router, and measures the next one.
func (s *site) restart(ctx context.Context) error {
	first := s.members[0]
	if err := first.Kill(); err != nil {
		return err
	}
	err := harness.Await(patience, 10*time.Millisecond, func() error {
		if syscall.Kill(first.PID, 0) == nil {
			return errors.New("the killed router still exists")
		}
		return nil
	})
	if err != nil {
		return err
	}

	if err := first.Launch(ctx); err != nil {
		return err
	}
	if err := s.awaitPeers(ctx, first, voters-1); err != nil {
		return err
	}

	cpu, err := measure.CPUTime(first.PID)
	s.result.restart = append(s.result.restart, cpu.Seconds())
	return err
}

// join measures a new host, and the router that admits it. The host then leaves again.
func (s *site) join(ctx context.Context) error {
	first := s.members[0]
	before, err := measure.CPUTime(first.PID)
	if err != nil {
		return err
	}

	worker, err := s.launchNew(ctx)
	if err != nil {
		return err
	}
	if err := s.awaitPeers(ctx, worker, voters); err != nil {
		return err
	}

	own, err1 := measure.CPUTime(worker.PID)
	after, err2 := measure.CPUTime(first.PID)
	bytes, err3 := underlayBytes(worker.PID)
	s.result.join = append(s.result.join, own.Seconds())
	s.result.admit = append(s.result.admit, (after - before).Seconds())
	s.result.joinKiB = append(s.result.joinKiB, bytes/1024)

	_, err = worker.Weft(ctx, "reset")
	return errors.Join(err1, err2, err3, err)
}

// underlayBytes returns how much the host of a process has received and sent on eth0.
func underlayBytes(pid int) (float64, error) {
	table, err := os.ReadFile(fmt.Sprintf("/proc/%d/net/dev", pid))
	if err != nil {
		return 0, err
	}

	_, row, _ := strings.Cut(string(table), "eth0:")
	const received, sent = 0, 8 // columns
	fields := strings.Fields(row)
	if len(fields) <= sent {
		return 0, fmt.Errorf("process %d has no interface eth0", pid)
	}

	in, err1 := strconv.ParseFloat(fields[received], 64)
	out, err2 := strconv.ParseFloat(fields[sent], 64)
	return in + out, errors.Join(err1, err2)
}

// measureIdle measures the CPU time and the highest memory use of each first router while nothing changes.
func measureIdle(sites []*site, length time.Duration) (err error) {
	before := make([]time.Duration, len(sites))
	for i, s := range sites {
		if before[i], err = measure.CPUTime(s.members[0].PID); err != nil {
			return err
		}
	}

	began := time.Now()
	for time.Since(began) < length {
		time.Sleep(min(time.Second, length))
		for i, s := range sites {
			resident, err1 := measure.Resident.MiB(s.members[0].PID)
			cpu, err2 := measure.CPUTime(s.members[0].PID)
			if err := errors.Join(err1, err2); err != nil {
				return err
			}
			s.result.residentMiB = max(s.result.residentMiB, resident)
			s.result.idlePercent = 100 * (cpu - before[i]).Seconds() / time.Since(began).Seconds()
		}
	}
	return nil
}
