package main

import (
	"context"
	"encoding/json"
	"time"

	"github.com/spf13/cobra"

	"weft/api/report"
	"weft/internal/wait"
)

// eventPollInterval is the pause between two requests of `weft events --follow`.
const eventPollInterval = time.Second

func newEventsCmd(a *app) *cobra.Command {
	var since string
	var follow bool
	cmd := &cobra.Command{
		Use:   "events [--since time] [--follow] [--json] [name]",
		Short: "List the recent changes on all hosts",
		Long: `Prints one line for each change in the mesh, oldest first: its time, host, code,
name and details. Events cover containers, services, access rules, ports, routes,
clients, settings and hosts. With a name, it prints only the lines that have that
word in their host, name or details. --json prints one object per line.

Each host keeps its own events, so those of a host that is off are missing until it
returns. Times are corrected to this host's clock.`,
		Example: `  weft events
  weft events --since 24h db
  weft events --since 0s --follow --json`,
		Args: argCount(0, 1, "at most one name"),
		RunE: func(cmd *cobra.Command, args []string) error {
			now := time.Now()
			start, err := parseSince(since, now)
			if err != nil {
				return usageHint(cmd, "for example --since 10m, or --since \"2026-12-24 08:00\"", "--since: %w", err)
			}

			printer := eventPrinter{app: a, sightings: report.Sightings{}}
			if len(args) > 0 {
				printer.name = args[0]
			}
			// This makes a timestamp relative to the monotonic clock, so that a step of the clock does not move it.
			printer.start = now.Add(-now.Sub(start))
			return printer.run(cmd.Context(), follow)
		},
	}

	cmd.Flags().BoolVarP(&follow, "follow", "f", false, "keep printing new events")
	cmd.Flags().StringVar(&since, "since", "1h", "print only events since a timestamp, or a duration ago")
	return a.addCommonFlags(cmd)
}

// eventPrinter prints the events of successive responses.
type eventPrinter struct {
	*app
	name      string
	start     time.Time
	sightings report.Sightings // hosts may report one change in different responses
	lastNote  string
}

// run prints the past events and, with follow, the new ones until ctx is canceled.
func (p *eventPrinter) run(ctx context.Context, follow bool) error {
	cursor := ""
	for {
		response, err := p.client().Events(ctx, time.Since(p.start), p.name, cursor)
		switch {
		case follow && ctx.Err() != nil: // Ctrl-C is the normal way to end --follow
			return nil
		case err != nil && cursor == "":
			return err
		case err != nil: // as during `weft set`
			p.noteOnce("retrying: " + err.Error())
		default:
			cursor = response.Cursor
			if err := p.print(response); err != nil || !follow {
				return err
			}
		}

		if wait.Sleep(ctx, eventPollInterval) != nil {
			return nil
		}
	}
}

func (p *eventPrinter) print(response report.Events) error {
	for _, e := range p.sightings.Merge(response.Events) {
		line := e.Line()
		if p.asJSON {
			encoded, _ := json.Marshal(e) // it has just been decoded
			line = string(encoded)
		}
		if err := p.println(line); err != nil {
			return err
		}
	}
	p.noteOnce(response.Gaps.Line())
	return nil
}

// noteOnce prints a note on stderr, unless it is empty or the same as the last.
func (p *eventPrinter) noteOnce(note string) {
	if note != "" && note != p.lastNote {
		p.notef("%s", note)
	}
	p.lastNote = note
}
