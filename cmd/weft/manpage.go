package main

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// newManPageCmd returns the hidden command that prints the manual page for packaging.
func newManPageCmd(a *app) *cobra.Command {
	return &cobra.Command{
		Use:    "man-page",
		Hidden: true,
		Args:   cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			_, err := fmt.Fprint(a.stdout, manPage(cmd.Root()))
			return err
		},
	}
}

// manOptions documents the flags that most commands share, and that their own sections omit.
const manOptions = `.SH OPTIONS
.TP
\-\-json
Print the output as JSON.
.TP
\-\-run\-dir string
The directory of the router's API socket (default /run/weft).
`

// manPageEnd holds the sections that do not come from help texts.
const manPageEnd = `.SH EXIT STATUS
0 on success, 1 on failure, 2 for a usage error, 3 for an invalid CNI configuration.
.SH FILES
.TP
/etc/default/weft
Configuration file of weft launch, also under systemd: WEFT_… variables.
.TP
/var/lib/weft
This host's identity, the mesh secret, and the replicated state.
.TP
/run/weft
The router's socket and logs.
.SH SEE ALSO
/usr/share/doc/weft, docker(1), wg(8), ip(8)
`

// manPage renders the help of all commands in man(7) format. cobra's generator is not used because it parses help
// as Markdown, which breaks tables.
func manPage(root *cobra.Command) string {
	var page strings.Builder
	fmt.Fprintf(&page, ".TH WEFT 8 \"\" \"weft %s\"\n.ad l\n.nh\n", roff(version))
	fmt.Fprintf(&page, ".SH NAME\nweft \\- %s\n", roff(root.Short))
	page.WriteString(".SH SYNOPSIS\n.B weft\n.I COMMAND\n[arguments]\n.SH DESCRIPTION\n")
	page.WriteString(manText(root.Long) + manExample(root.Example) + manOptions)

	// Each group of `weft --help` becomes a section, with a subsection for each command.
	for _, group := range root.Groups() {
		fmt.Fprintf(&page, ".SH %s\n", strings.ToUpper(roff(strings.TrimSuffix(group.Title, ":"))))
		if note := root.Annotations[group.ID]; note != "" {
			page.WriteString(manText(note))
		}
		for _, c := range root.Commands() {
			if c.GroupID == group.ID && !c.Hidden {
				for _, c := range withSubcommands(c) {
					page.WriteString(manCommand(c))
				}
			}
		}
	}
	return page.String() + manPageEnd
}

// manCommand renders one command: its synopsis, description, flags and examples.
func manCommand(cmd *cobra.Command) string {
	text := cmp.Or(cmd.Long, cmd.Short+".")

	var flags strings.Builder
	cmd.LocalFlags().VisitAll(func(f *pflag.Flag) {
		// The shared flags are documented once, in manOptions.
		if f.Hidden || slices.Contains([]string{"help", "json", "run-dir"}, f.Name) {
			return
		}

		value, usage := pflag.UnquoteUsage(f)
		short := ""
		if f.Shorthand != "" {
			short = "-" + f.Shorthand + ", "
		}

		// As in --help, a zero value is not shown as a default.
		if !slices.Contains([]string{"", "false", "0", "0s", "[]"}, f.DefValue) {
			usage += " (default " + f.DefValue + ")"
		}
		fmt.Fprintf(&flags, ".TP\n%s\n%s\n", roff(strings.TrimSpace(short+"--"+f.Name+" "+value)), roff(usage))
	})

	return fmt.Sprintf(".SS %s\n%s%s%s", roff(synopsis(cmd)), manText(text), flags.String(), manExample(cmd.Example))
}

// manText fills paragraphs, and keeps indented tables and commands verbatim.
func manText(text string) string {
	var b strings.Builder
	for part := range strings.SplitSeq(strings.TrimSpace(text), "\n\n") {
		if strings.HasPrefix(part, "  ") {
			b.WriteString(manVerbatim(part))
		} else {
			b.WriteString(".PP\n" + roff(part) + "\n")
		}
	}
	return b.String()
}

func manExample(text string) string {
	if text == "" {
		return ""
	}
	return ".PP\nExamples:\n" + manVerbatim(text)
}

func manVerbatim(text string) string {
	return ".PP\n.nf\n" + roff(strings.TrimRight(text, "\n")) + "\n.fi\n"
}

// roff escapes text for roff. Hyphens become minus signs, so that commands can be copied.
func roff(text string) string {
	text = strings.NewReplacer(`\`, `\e`, "-", `\-`).Replace(text)
	// A line that starts with a dot or an apostrophe would be a roff request, unless \& precedes it.
	return strings.NewReplacer("\n.", "\n\\&.", "\n'", "\n\\&'").Replace(text)
}
