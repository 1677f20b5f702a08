package repocheck

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"weft/internal/terminal"
)

// remedy matches the commands that change something. Those that only display, such as `weft status`, fix no problem.
var remedy = regexp.MustCompile(`\b(` +
	`weft (attach|client (add|rm)|cni install|connect|detach|dns-add|dns-remove|evict|expose|forget|hide|launch|` +
	`prime|promote|reset|restore|rmpeer|set|start|stop|token --\w+)|` +
	`(docker|podman) (network (connect|create|disconnect|rm)|compose (down|restart|stop|up)|\w+ prune|` +
	`kill|restart|rm|run|start|stop|unpause)|` +
	`systemctl (daemon-reload|disable|enable|mask|reload|restart|start|stop)|` +
	`restart (Docker|kube-proxy|systemd-\w+|the router)|` +
	`kubectl (annotate|apply|delete|label|patch)|set env|rollout restart|nomad alloc|` +
	`ip (addr|link|route|rule) (add|del|delete|flush|replace|set)|` +
	`firewall-cmd|ip6?tables -[ADIt]|nft (-f|add|delete|flush|insert)|insert rule|ufw (allow|route)|` +
	`chmod|chown|curl -X|fuser -k|kill|modprobe|sudo|sysctl -w|timedatectl)\b`)

// notAProgram matches the remedies that are prose, or continue a command.
var notAProgram = regexp.MustCompile(`^(restart|set env|rollout|insert rule)`)

// helpText matches the fields and calls whose strings describe commands rather than advise them.
var helpText = regexp.MustCompile(`^(Use|Short|Long|Example|usage|Debug|Info|Warn|Error|\w+VarP?)$`)

// adviceIn returns the matches of a pattern in the messages of a source file. It skips the concatenations that match
// except, which may be nil.
func adviceIn(t *testing.T, path string, pattern, except *regexp.Regexp) (found []string) {
	file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.SkipObjectResolution)
	if err != nil {
		t.Fatal(err)
	}

	isHelp := func(e ast.Expr) bool {
		if selector, ok := e.(*ast.SelectorExpr); ok {
			e = selector.Sel
		}
		name, ok := e.(*ast.Ident)
		return ok && helpText.MatchString(name.Name)
	}
	ast.Inspect(file, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.KeyValueExpr:
			return !isHelp(n.Key)
		case *ast.CallExpr:
			return !isHelp(n.Fun)
		case *ast.BinaryExpr:
			return except == nil || !except.MatchString(types.ExprString(n))
		case *ast.BasicLit:
			text, _ := strconv.Unquote(n.Value)
			found = append(found, pattern.FindAllString(text, -1)...)
		}
		return true
	})
	return found
}

// testNames returns the names of all tests in the repository.
func testNames(t *testing.T, pkgs []pkg) map[string]bool {
	names := map[string]bool{}
	declaration := regexp.MustCompile(`(?m)^func (Test\w+)\(`)
	for _, p := range pkgs {
		files, _ := filepath.Glob(filepath.Join(p.Dir, "*_test.go"))
		for _, f := range files {
			src, err := os.ReadFile(f)
			if err != nil {
				t.Fatal(err)
			}
			for _, m := range declaration.FindAllSubmatch(src, -1) {
				names[string(m[1])] = true
			}
		}
	}
	return names
}

// productFiles returns the paths of the product's source files, by their names in the repository.
func productFiles(pkgs []pkg) map[string]string {
	paths := map[string]string{}
	for _, p := range pkgs {
		dir := strings.TrimPrefix(p.ImportPath, "weft/")
		if strings.HasPrefix(dir, "dev/") || dir == "internal/netlab" {
			continue
		}
		for _, f := range p.GoFiles {
			paths[dir+"/"+f] = filepath.Join(p.Dir, f)
		}
	}
	return paths
}

// A message that advises removing or recreating a container says what that loses.
func TestHintsNameTheirLoss(t *testing.T) {
	removal := regexp.MustCompile(`\b(recreate (it|them)|(recreate|remove) \w+ containers?)\b`)
	loss := regexp.MustCompile(`advice\.(ContainerLoss|ContainerData|ReplaceNetwork|StopContainers)`)
	for name, path := range productFiles(packages(t)) {
		// That file compares commands, and advises none.
		if name == "cmd/weft/help.go" {
			continue
		}
		for _, step := range adviceIn(t, path, removal, loss) {
			t.Errorf("%s says %q: add advice.ContainerLoss, or advise a step that keeps the container", name, step)
		}
	}
}

// Every command that a message advises is listed in testdata/hints.txt, with the test that runs it or the reason
// why none does.
func TestHintsAreListed(t *testing.T) {
	pkgs := packages(t)
	advised := map[string]bool{}
	for name, path := range productFiles(pkgs) {
		// That file recognizes commands, and advises none.
		if name == "internal/terminal/wrap.go" {
			continue
		}
		for _, command := range adviceIn(t, path, remedy, nil) {
			advised[name+" | "+command] = true
		}
	}

	list, err := os.ReadFile(filepath.Join("testdata", "hints.txt"))
	if err != nil {
		t.Fatal(err)
	}
	tests := testNames(t, pkgs)
	for line := range strings.Lines(string(list)) {
		fields := strings.Split(strings.TrimSpace(line), " | ")
		if fields[0] == "" || fields[0][0] == '#' {
			continue
		}
		if len(fields) != 3 || !advised[fields[0]+" | "+fields[1]] {
			t.Errorf("hints.txt: no message matches this line, so remove it: %s", line)
			continue
		}
		delete(advised, fields[0]+" | "+fields[1])
		isWrapped := strings.Contains(terminal.WrapHint("", fields[1]+" -x", 1), "\n")
		if isWrapped && !notAProgram.MatchString(fields[1]) {
			t.Errorf("a terminal would wrap this command, so add its program to internal/terminal/wrap.go: %s", line)
		}
		for _, name := range regexp.MustCompile(`\bTest\w+`).FindAllString(fields[2], -1) {
			if !tests[name] {
				t.Errorf("hints.txt names %s, which does not exist", name)
			}
		}
	}

	for _, hint := range slices.Sorted(maps.Keys(advised)) {
		t.Errorf("test this hint as in integration/hints_test.go, and add it to testdata/hints.txt: %s | TestName", hint)
	}
}
