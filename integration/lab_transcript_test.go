package integration

import (
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"
)

// section returns the text of a page of the docs from a heading to the next one. Without a heading, it returns the page.
func section(t *testing.T, page, heading string) string {
	t.Helper()
	b, err := os.ReadFile("../" + page)
	if err != nil {
		t.Fatal(err)
	}
	if heading == "" {
		return string(b)
	}

	_, text, found := strings.Cut(string(b), "# "+heading+"\n")
	if !found {
		t.Fatalf("%s has no heading %q", page, heading)
	}
	text, _, _ = strings.Cut(text, "\n##")
	return text
}

// quoted returns the first group of a pattern's first match in a text from the docs.
func quoted(t *testing.T, text, pattern string) string {
	t.Helper()
	m := regexp.MustCompile(pattern).FindStringSubmatch(text)
	if m == nil {
		t.Fatalf("nothing matches %s in:\n%s", pattern, text)
	}
	return m[1]
}

// firstBlock is the pattern for the contents of a code block.
const firstBlock = "(?s)```\\w*\n(.*?)```"

// transcriptStep is a command that the docs show after a host's prompt.
type transcriptStep struct {
	host    int // 0 for host1
	command string
	output  string // empty if the docs show none
}

// hostPrompt matches a command, which continues on the next line after a pipe. In a list, it is indented.
var hostPrompt = regexp.MustCompile(`(?m)^ *host(\d)# ((?:.*\|\n)*.*)\n`)

// transcript returns the steps in a text from the docs.
func transcript(text string) (steps []transcriptStep) {
	following := hostPrompt.Split(text, -1)[1:]
	for i, m := range hostPrompt.FindAllStringSubmatch(text, -1) {
		output, _, _ := strings.Cut(following[i], "```")
		steps = append(steps, transcriptStep{int(m[1][0] - '1'), m[2], strings.TrimSpace(output)})
	}
	return steps
}

// namedRunner is a host on which a transcript can run.
type namedRunner interface {
	runner
	Name() string
}

// follow runs the steps and returns what they printed. It repeats a step that shows output until that matches, because
// such steps only read, and an application may still be starting. Every other step must succeed at once.
func follow[H namedRunner](t *testing.T, hs []H, steps []transcriptStep) (outputs []string) {
	t.Helper()
	for _, step := range steps {
		h := hs[step.host]
		if step.output == "" {
			outputs = append(outputs, on(t, h, step.command))
			continue
		}

		eventually(t, 20*time.Second, h.Name()+"# "+step.command, func() error {
			out, _, err := h.Run("bash", "-ec", step.command)
			if err == nil && !slices.Equal(stableParts(out), stableParts(step.output)) {
				err = fmt.Errorf("got\n%swant\n%s", out, step.output)
			}
			return err
		})
		outputs = append(outputs, step.output)
	}
	return outputs
}

// varyingColumns differ between runs.
var varyingColumns = []string{"ADDRESS", "ADDRESSES", "LATENCY", "VERSION"}

// stableParts returns the lines of a command's output. Of a table, it returns all cells but those of varyingColumns.
func stableParts(output string) []string {
	lines := strings.Split(strings.TrimSpace(output), "\n")
	if !regexp.MustCompile(`^[A-Z]+  [A-Z0-9 -]+$`).MatchString(lines[0]) {
		return lines
	}

	gap := regexp.MustCompile(`  +`)
	parts := gap.Split(lines[0], -1)
	header := slices.Clone(parts)
	for _, row := range lines[1:] {
		for i, cell := range gap.Split(strings.TrimSpace(row), -1) {
			if i >= len(header) || !slices.Contains(varyingColumns, header[i]) {
				parts = append(parts, cell)
			}
		}
	}
	return parts
}

// overrideFile matches the contents of a host's override file, whose first line names the host.
var overrideFile = regexp.MustCompile("(?s)```yaml\n(# on host(\\d)\n.*?)```")

// saveOverrides saves each override file in a text from the docs as compose.override.yaml on its host.
func saveOverrides(t *testing.T, hs []guideHost, text string) {
	t.Helper()
	files := overrideFile.FindAllStringSubmatch(text, -1)
	if len(files) == 0 {
		t.Fatalf("there is no override file in:\n%s", text)
	}

	for _, m := range files {
		content, host := m[1], m[2][0]-'1'
		hs[host].save(t, "compose.override.yaml", content)
	}
}
