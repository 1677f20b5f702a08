package main

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	"weft/api/report"
	"weft/api/routerclient"
	"weft/internal/nicknames"
)

// pingSummary holds the final statistics. Times are in milliseconds.
type pingSummary struct {
	Sent   int     `json:"sent"`
	Lost   int     `json:"lost"`
	Min    float64 `json:"min,omitempty"`
	Median float64 `json:"median,omitempty"`
	Max    float64 `json:"max,omitempty"`
}

// errCountReached ends the stream of results after --count pings.
var errCountReached = errors.New("all pings were sent")

func newPingCmd(a *app) *cobra.Command {
	var count uint32
	cmd := &cobra.Command{
		Use:   "ping [-c count] host|container [--json]",
		Short: "Measure the latency and path to another host",
		Long: `Pings another host through its tunnel once per second until interrupted, and shows
the round-trip time and whether the path is direct or relayed. Specify a host by
nickname or peer ID. For a container, the host that runs it is pinged.`,
		Example: `  weft ping host2
  weft ping -c 3 web`,
		Args: argCount(1, 1, "one host or container"),
		RunE: func(cmd *cobra.Command, names []string) error {
			ping := pinger{app: a}
			ctx := cmd.Context()
			// The router streams results until the callback returns an error, or the command is interrupted.
			err := a.client().Ping(ctx, names[0], func(line routerclient.Response[routerclient.PingLine]) error {
				if err := ping.printLine(line); err != nil {
					return err
				}
				if count > 0 && ping.sent == int(count) {
					return errCountReached
				}
				return nil
			})

			// If no ping was sent, as for an unknown host, there is nothing to summarize.
			if ping.sent == 0 && !errors.Is(err, errCountReached) {
				return err
			}

			if err := ping.printSummary(); err != nil {
				return err
			}
			if len(ping.rtts) == 0 {
				return fail("weft status connections shows why", "%s has not answered", names[0])
			}

			// Reaching --count and pressing Ctrl-C are both normal ends.
			if errors.Is(err, errCountReached) || ctx.Err() != nil {
				return nil
			}
			return err
		},
	}

	cmd.Flags().Uint32VarP(&count, "count", "c", 0, "stop after this many pings (default unlimited)")
	return a.addCommonFlags(cmd)
}

// pinger prints probe results as they arrive.
type pinger struct {
	*app
	sent     int
	rtts     []float64 // in milliseconds, one per reply
	lastPath string    // of the last ping
}

// printLine counts and prints one line of the router's response. The first line, whose Seq is 0, names the host that is
// pinged. Each later line is the result of one ping, with Ms 0 if it got no reply.
func (p *pinger) printLine(line routerclient.Response[routerclient.PingLine]) error {
	result := line.Value
	if result.Seq > 0 {
		p.sent++
	}
	if result.Ms > 0 {
		p.rtts = append(p.rtts, result.Ms)
	}

	if p.asJSON {
		return p.println(string(bytes.TrimSpace(line.Raw)))
	}

	// Announce the host of a container, and a change from an indirect path to a direct one.
	text := ""
	switch {
	case result.Container != "":
		text = fmt.Sprintf("%s runs on %s\n",
			result.Container, report.OneLine(nicknames.Label(result.Peer, result.Nickname)))
	case result.Seq == 0:
		return nil
	case result.Path == "direct" && p.lastPath != "" && p.lastPath != "direct":
		text = "the path is direct now\n"
	}

	if result.Seq > 0 {
		p.lastPath = cmp.Or(result.Path, p.lastPath)
		text += fmt.Sprintf(
			"seq=%d %s %s\n",
			result.Seq,
			describeRTT(result.Ms),
			report.OneLine(describePath(result.Path, result.Endpoint)),
		)
	}
	_, err := fmt.Fprint(p.stdout, text)
	return err
}

func describeRTT(ms float64) string {
	if ms == 0 {
		return "no answer,"
	}
	return fmt.Sprintf("rtt=%.1fms", ms)
}

// describePath describes how a host is reached.
func describePath(path, endpoint string) string {
	switch {
	case path == "direct":
		return "direct " + endpoint
	case path == "tcp":
		return "by TCP, " + endpoint // "slow: no UDP"
	case path == "relay" && endpoint != "": // "via host1"
		return endpoint
	}
	return "no path"
}

// printSummary prints the final statistics.
func (p *pinger) printSummary() error {
	summary := pingSummary{Sent: p.sent, Lost: p.sent - len(p.rtts)}
	slices.Sort(p.rtts)
	if len(p.rtts) > 0 {
		summary.Min, summary.Median, summary.Max = p.rtts[0], p.rtts[len(p.rtts)/2], p.rtts[len(p.rtts)-1]
	}

	if p.asJSON {
		// The summary takes one line, like the results before it.
		b, err := json.Marshal(summary)
		if err == nil {
			_, err = fmt.Fprintf(p.stdout, "%s\n", b)
		}
		return err
	}

	text := fmt.Sprintf("%d sent, %d lost", summary.Sent, summary.Lost)
	if len(p.rtts) > 0 {
		text += fmt.Sprintf(", min/median/max %.1f/%.1f/%.1fms", summary.Min, summary.Median, summary.Max)
	}
	return p.println(text)
}
