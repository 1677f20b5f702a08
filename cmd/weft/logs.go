package main

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"weft/api"
	"weft/api/report"
	"weft/internal/shell"
	"weft/internal/wait"
)

var errLogNeedsRoot = fail("sudo weft logs", "only root can read the router's log")

// logFlags select the part of the log to print.
type logFlags struct {
	follow bool
	tail   int       // lines; -1: all
	since  time.Time // zero: from the beginning
}

func newLogsCmd(a *app) *cobra.Command {
	flags := logFlags{}
	var since string
	cmd := &cobra.Command{
		Use:   "logs [--follow] [--since time] [--tail lines]",
		Short: "Print the router's log",
		Long: `Prints the router's log from its log file, the systemd journal or its Docker
container. If no router is running, it prints the log of the last one.`,
		Example: `  weft logs --tail 50
  weft logs --since 10m --follow
  weft logs --since "2026-12-24 08:00"`,
		Args: noArgs,
		RunE: func(cmd *cobra.Command, _ []string) (err error) {
			if flags.since, err = parseSince(since, time.Now()); err != nil {
				return usageHint(cmd, "for example --since 10m, or --since \"2026-12-24 08:00\"", "--since: %w", err)
			}
			if flags.tail < -1 {
				return usage(cmd, "--tail: %d is not a valid number of lines", flags.tail)
			}

			log, err := a.findLog(cmd.Context())
			if err != nil {
				return err
			}
			err = log.printTo(cmd.Context(), flags, a.stdout)
			// Ctrl-C is the normal way to end --follow.
			if cmd.Context().Err() != nil && flags.follow {
				return nil
			}
			return err
		},
	}

	cmd.Flags().BoolVarP(&flags.follow, "follow", "f", false, "keep printing new log lines")
	cmd.Flags().StringVar(&since, "since", "", "print only lines since a timestamp, or a duration ago (such as 10m)")
	cmd.Flags().IntVarP(&flags.tail, "tail", "n", -1, "number of lines to print from the end, or -1 for all")
	return a.addRunDirFlag(cmd)
}

// parseSince parses a duration before now, or a timestamp in the local time zone.
func parseSince(s string, now time.Time) (time.Time, error) {
	if s == "" {
		return time.Time{}, nil
	}
	if d, err := time.ParseDuration(s); err == nil && d >= 0 {
		return now.Add(-d), nil
	}
	for _, form := range []string{time.RFC3339, "2006-01-02 15:04:05", "2006-01-02 15:04", time.DateOnly} {
		if t, err := time.ParseInLocation(form, s, now.Location()); err == nil {
			return t, nil
		}
	}
	return time.Time{}, fmt.Errorf("%q is neither a time nor a duration", s)
}

// logSource locates a router's log. Exactly one field is set.
type logSource struct {
	file        string
	inJournal   bool   // of the unit weft
	containerID string // ID in Docker
}

// containerIDInMounts extracts a Docker container's ID from its mountinfo, where /etc/hosts is a bind mount.
var containerIDInMounts = regexp.MustCompile(`/containers/([0-9a-f]{64})/hosts /etc/hosts `)

// findLog locates the log of the running router, which is wherever its stderr leads, or else that of the last router.
func (a *app) findLog(ctx context.Context) (logSource, error) {
	defaultFile := filepath.Join(a.runDir, "router.log")
	process, err := a.client().Process(ctx)
	if errors.Is(err, api.ErrNotRunning) {
		return findLastLog(ctx, defaultFile)
	}
	if err != nil {
		return logSource{}, err
	}
	defer process.Close()

	stderrLink := fmt.Sprintf("/proc/%d/fd/2", process.PID)
	stderrTarget, err := os.Readlink(stderrLink)
	if errors.Is(err, os.ErrPermission) {
		return logSource{}, errLogNeedsRoot
	}

	// PID 0 means that the router is not visible from here, which the switch below handles.
	if process.PID > 0 && err != nil {
		return logSource{}, fmt.Errorf("find the router's log: %w", err)
	}

	// The mounts reveal whether the router runs in a Docker container.
	mounts, _ := os.ReadFile(fmt.Sprintf("/proc/%d/mountinfo", process.PID))
	info, err := os.Stat(stderrLink)
	switch id := containerIDInMounts.FindSubmatch(mounts); {
	case stderrTarget == defaultFile:
		return logSource{file: defaultFile}, nil
	case err == nil && info.Mode().IsRegular():
		// The output was redirected to another file, which we can read through /proc.
		return logSource{file: stderrLink}, nil
	case id != nil && !inImage():
		return logSource{containerID: string(id[1])}, nil
	case inImage(), process.PID == 0:
		return logSource{}, fail("on the host: docker logs weft", "the router logs to its Docker container")
	case strings.HasPrefix(stderrTarget, "socket:"):
		// systemd connects a service's stderr to the journal with a socket.
		return logSource{inJournal: true}, nil
	}
	return logSource{}, fail("read it there, or launch without --foreground to log to a file",
		"the router runs in the foreground and writes its log to %s", stderrTarget)
}

// findLastLog locates the log of a router that has exited: the log file or the journal, whichever is newer.
func findLastLog(ctx context.Context, file string) (logSource, error) {
	info, err := os.Stat(file)
	if errors.Is(err, os.ErrPermission) {
		return logSource{}, errLogNeedsRoot
	}

	// Read the time of the unit's last journal entry. Without journalctl or an entry, parsing it fails.
	lastEntryArgs := []string{"--unit", "weft", "--quiet", "--no-pager", "--lines", "1", "--output", "short-unix"}
	out, _ := exec.CommandContext(ctx, "journalctl", lastEntryArgs...).Output()
	timestamp, _, _ := strings.Cut(string(out), " ")
	seconds, journalErr := strconv.ParseFloat(timestamp, 64)
	lastEntry := time.UnixMicro(int64(seconds * 1e6))

	switch {
	case journalErr == nil && (err != nil || lastEntry.After(info.ModTime())):
		return logSource{inJournal: true}, nil
	case err != nil:
		return logSource{}, fail("weft start; on a new host, use weft launch",
			"there is no log: no router has run here since the host booted")
	}
	return logSource{file: file}, nil
}

// printTo writes the log without control characters, because it may contain text from other hosts. A log that is not a
// file is read with journalctl or `docker logs`.
func (l logSource) printTo(ctx context.Context, flags logFlags, out io.Writer) error {
	if l.file != "" {
		return printLogFile(ctx, l.file, flags, out)
	}

	program, args := l.readCommand(flags)

	// Both output streams are the log, because `docker logs` replays the router's stderr on stderr.
	w := &lineWriter{onLine: func(s string) error {
		if l.inJournal {
			s = fromJournal(s)
		}
		_, err := fmt.Fprintln(out, s)
		return err
	}}

	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Stdout, cmd.Stderr = w, w
	if err := cmd.Run(); err != nil {
		return fail(program+" "+shell.Join(args), "read the router's log with %s: %w", program, err)
	}
	return nil
}

// readCommand returns the command that prints the selected part of a log in Docker or in the journal.
func (l logSource) readCommand(flags logFlags) (program string, args []string) {
	var tailFlag, since string
	if l.containerID != "" {
		program, args = "docker", []string{"logs"}
		tailFlag, since = "--tail", flags.since.Format(time.RFC3339)
	} else {
		program, args = "journalctl", []string{"--unit", "weft", "--quiet", "--no-pager", "--output", "short-unix"}
		tailFlag, since = "--lines", "@"+strconv.FormatInt(flags.since.Unix(), 10)
	}

	if flags.follow {
		args = append(args, "--follow")
	}
	if flags.tail >= 0 {
		args = append(args, tailFlag, strconv.Itoa(flags.tail))
	} else if flags.follow && l.inJournal {
		// With --follow, journalctl would otherwise show only the last lines.
		args = append(args, "--no-tail")
	}
	if !flags.since.IsZero() {
		args = append(args, "--since", since)
	}
	if l.containerID != "" {
		args = append(args, l.containerID)
	}
	return program, args
}

// lineWriter calls onLine for each complete line written to it, with terminal control characters removed.
type lineWriter struct {
	partialLine []byte
	onLine      func(string) error
}

func (w *lineWriter) Write(b []byte) (int, error) {
	n := len(b)
	for {
		line, rest, whole := bytes.Cut(b, []byte("\n"))
		w.partialLine = append(w.partialLine, line...)
		if !whole {
			return n, nil
		}
		if err := w.onLine(report.OneLine(string(w.partialLine))); err != nil {
			return 0, err
		}
		w.partialLine, b = w.partialLine[:0], rest
	}
}

// logTime matches the timestamp at the start of a slog line, in text or JSON format.
var logTime = regexp.MustCompile(`^(?:time=|\{"time":")([^" ]+)`)

// followInterval is the polling interval of --follow.
const followInterval = 200 * time.Millisecond

// printLogFile prints the part of a log file that flags select:
//   - --since selects everything from the first line whose timestamp is recent enough. That includes later lines
//     without a timestamp, such as a fatal error.
//   - --tail keeps only the last lines of those. A negative value keeps all.
//   - --follow then prints new lines as they are written.
func printLogFile(ctx context.Context, path string, flags logFlags, to io.Writer) error {
	file, err := os.Open(path)
	if errors.Is(err, os.ErrPermission) {
		return errLogNeedsRoot
	}
	if err != nil {
		return err
	}

	// The closure closes the current file, which changes when the log is rotated.
	defer func() { file.Close() }()

	// Skip most of a long file for --tail. The seek is only approximate, so tailLines below does the exact count. With
	// --since, whether a line is selected depends on the earlier ones, so all are read.
	if flags.tail >= 0 && flags.since.IsZero() {
		if err := seekBeforeTail(file, flags.tail); err != nil {
			return err
		}
	}

	// w receives the file's content, and prints, buffers or drops each line.
	out := bufio.NewWriter(to)
	var tailLines []string // the last lines so far, while printNow is false
	sinceReached := flags.since.IsZero()
	printNow := flags.tail < 0
	w := &lineWriter{onLine: func(line string) error {
		if m := logTime.FindStringSubmatch(line); m != nil && !sinceReached {
			t, err := time.Parse(time.RFC3339, m[1])
			sinceReached = err == nil && !t.Before(flags.since)
		}

		// With --tail, only the last lines are kept until the first pass has reached the end of the file.
		switch {
		case !sinceReached:
		case printNow:
			_, err := fmt.Fprintln(out, line)
			return err
		default:
			tailLines = append(tailLines, line)
			if len(tailLines) > flags.tail {
				tailLines = tailLines[1:]
			}
		}
		return nil
	}}

	for {
		// Each pass reads up to the present end of the file. After the first, new lines are printed as they come.
		if _, err := io.Copy(w, file); err != nil {
			return err
		}
		for _, s := range tailLines {
			fmt.Fprintln(out, s)
		}
		tailLines, printNow = nil, true
		if err := out.Flush(); err != nil || !flags.follow {
			return err
		}

		if wait.Sleep(ctx, followInterval) != nil {
			return nil
		}
		file = reopenIfRotated(file, path)
	}
}

// seekBeforeTail moves to an offset shortly before the last lines of a file.
func seekBeforeTail(file *os.File, lines int) error {
	offset, err := file.Seek(0, io.SeekEnd)
	block := make([]byte, 32<<10)
	// One more line is counted than is wanted, because the first may be incomplete.
	for err == nil && offset > 0 && lines >= 0 {
		block = block[:min(offset, int64(len(block)))]
		offset -= int64(len(block))
		_, err = file.ReadAt(block, offset)
		lines -= bytes.Count(block, []byte("\n"))
	}
	if err == nil {
		_, err = file.Seek(offset, io.SeekStart)
	}
	return err
}

// reopenIfRotated returns the new file at path if the log has been rotated, and file otherwise.
func reopenIfRotated(file *os.File, path string) *os.File {
	old, err := file.Stat()
	now, nerr := os.Stat(path)
	if err != nil || nerr != nil || os.SameFile(old, now) {
		return file
	}

	next, err := os.Open(path)
	if err != nil {
		return file
	}
	file.Close()
	return next
}
