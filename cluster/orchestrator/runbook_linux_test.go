package orchestrator_test

import (
	"errors"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"
)

// A runbook is a section of a page in ./docs. Its blocks of the language "console" are typed on machines.
//
//   - A line "NAME# COMMAND" is typed on the machine of that name. The lines below it are what the command prints.
//   - "..." in the output stands for any text within a line, and alone in a line for any lines.
//   - "<word>" in the output stands for a word, which later commands get in place of "<word>".
//   - A command with the comment "# repeat until ..." is repeated until it succeeds and prints that output.
//   - A command with the comment "# fails ..." must fail. Every other command must succeed.
//   - "orchestrator up" and "orchestrator join" run until the node is ready. A last line "^C" then stops the node.
//   - "systemctl VERB orchestrator" and "scp FILE NAME:" act as they do on a real machine, each as a whole command.
type runbook struct {
	t        *testing.T
	machines map[string]*machine
	blocks   [][]*runbookStep // that have not been followed yet
	words    map[string]string
}

type runbookStep struct {
	machine, command, output string
}

var (
	consoleBlock = regexp.MustCompile("(?s)```console\n(.*?)\n *```")
	promptLine   = regexp.MustCompile(`^([a-z][a-z0-9-]*)# (.*)`)
	placeholder  = regexp.MustCompile(`<[a-z-]+>`)
	nodeCommand  = regexp.MustCompile(`^(\w+=\S+ )*orchestrator (up|join)\b`)
	unitCommand  = regexp.MustCompile(`^systemctl ([a-z -]+?)( orchestrator)? *(#.*)?$`)
	copyCommand  = regexp.MustCompile(`^scp (.+) ([a-z0-9-]+):`)
)

// openRunbook reads the section of a page that has the heading. The test fails unless it follows all blocks.
func openRunbook(t *testing.T, page, heading string, machines ...*machine) *runbook {
	t.Helper()
	r := &runbook{t: t, machines: map[string]*machine{}, words: map[string]string{}}
	for _, m := range machines {
		r.machines[m.Name] = m
	}

	for _, block := range consoleBlock.FindAllStringSubmatch(readSections(page)[heading], -1) {
		r.blocks = append(r.blocks, parseConsole(block[1]))
	}
	if len(r.blocks) == 0 {
		t.Fatalf("%s has no section %q with commands", page, heading)
	}

	t.Cleanup(func() {
		if len(r.blocks) > 0 && !t.Failed() && !t.Skipped() {
			t.Errorf("%d blocks of %q were not followed", len(r.blocks), heading)
		}
	})

	return r
}

// parseConsole also reads a block that is indented within a list.
func parseConsole(block string) (steps []*runbookStep) {
	indent := block[:len(block)-len(strings.TrimLeft(block, " "))]

	last := new(runbookStep)
	for line := range strings.SplitSeq(block, "\n") {
		line = strings.TrimPrefix(line, indent)
		typed := promptLine.FindStringSubmatch(line)
		isInDocument := strings.Contains(last.command, "<<'EOF'") && !strings.HasSuffix(last.command, "\nEOF")

		switch {
		case isInDocument, strings.HasSuffix(last.command, `\`):
			last.command += "\n" + line
		case typed != nil:
			last = &runbookStep{machine: typed[1], command: typed[2]}
			steps = append(steps, last)
		default:
			last.output += line + "\n"
		}
	}

	return steps
}

// follow types all blocks that are left.
func (r *runbook) follow() {
	r.t.Helper()
	for len(r.blocks) > 0 {
		r.followBlock()
	}
}

// followBlock types the next block. Between two blocks a test can do what the page tells in words.
func (r *runbook) followBlock() {
	r.t.Helper()
	if len(r.blocks) == 0 {
		r.t.Fatal("the section has no further block")
	}

	steps := r.blocks[0]
	r.blocks = r.blocks[1:]
	for _, step := range steps {
		r.typeStep(step)
	}
}

func (r *runbook) typeStep(step *runbookStep) {
	r.t.Helper()
	m := r.machines[step.machine]
	if m == nil {
		r.t.Fatalf("the test has no machine %s", step.machine)
	}

	command := step.command
	for name, word := range r.words {
		command = strings.ReplaceAll(command, name, word)
	}
	output, isInterrupted := strings.CutSuffix(step.output, "^C\n")
	mustFail := strings.Contains(command, "# fails")

	for {
		said, err := m.typeCommand(command, mustFail)
		if (err != nil) == mustFail && r.matchOutput(output, said) {
			r.t.Logf("%s# %.120s\n%.600s", m.Name, command, said)
			break
		}

		if !strings.Contains(command, "# repeat until") || m.ctx.Err() != nil {
			r.t.Fatalf("%s# %s\n%s\nThe error is %v. The page shows:\n%s", m.Name, command, said, err, output)
		}
		time.Sleep(250 * time.Millisecond)
	}

	if isInterrupted {
		m.check(errors.Join(m.node.Signal(syscall.SIGINT), m.node.Wait()))
	}
}

// matchOutput reports whether a command has printed the lines that the page shows, and remembers their placeholders.
// The widths of columns do not matter.
func (r *runbook) matchOutput(shown, said string) bool {
	var pattern strings.Builder
	for line := range strings.Lines(shown) {
		if line == "...\n" {
			pattern.WriteString(`(?:.*\n)*`)
			continue
		}

		words := regexp.QuoteMeta(strings.Join(strings.Fields(line), " "))
		words = strings.NewReplacer(`\.\.\.`, ".*", " ", `[ \t]+`).Replace(words)
		pattern.WriteString(`[ \t]*` + placeholder.ReplaceAllString(words, `(\S+)`) + `[ \t]*\n`)
	}

	found := regexp.MustCompile("(?m)^" + pattern.String()).FindStringSubmatch(said + "\n")
	if found == nil {
		return false
	}

	for i, name := range placeholder.FindAllString(shown, -1) {
		r.words[name] = found[i+1]
	}

	return true
}

func (m *machine) typeCommand(command string, mustFail bool) (said string, err error) {
	m.t.Helper()
	if variable, isExport := strings.CutPrefix(command, "export "); isExport {
		m.Env = append(m.Env, variable)
		return "", nil
	}

	if unit := unitCommand.FindStringSubmatch(command); unit != nil {
		m.controlUnit(unit[1])
		return "", nil
	}

	if nodeCommand.MatchString(command) && !mustFail {
		m.node, said, err = m.StartNode(m.ctx, command)
		return said, err
	}

	// The machines' home directories lie side by side.
	return m.Run(m.ctx, nil, copyCommand.ReplaceAllString(command, "cp $1 ../$2/"))
}

// controlUnit calls systemctl, or stands in for it. The stand-in also stops a node that the test has started itself.
func (m *machine) controlUnit(verb string) {
	m.t.Helper()
	if m.systemctl != "" {
		if verb != "daemon-reload" {
			verb += " orchestrator"
		}
		m.succeeds(m.systemctl+" "+verb, "")
		return
	}

	switch verb {
	case "stop", "disable --now":
		m.stopUnit()
	case "start", "enable --now":
		m.startUnit()
	case "restart":
		m.stopUnit()
		m.startUnit()
	case "enable", "disable", "daemon-reload": // the stand-in reads no unit, and no machine boots again
	default:
		m.t.Fatalf("the tests have no systemctl %s", verb)
	}
}

func (m *machine) stopUnit() {
	if m.node != nil {
		_ = m.node.Signal(syscall.SIGTERM) // it may have ended
		_ = m.node.Wait()
	}
}

// startUnit returns before the node is ready, as systemctl does.
func (m *machine) startUnit() {
	m.t.Helper()
	node, err := m.StartUnit(m.ctx, `$(orchestrator unit | sed -n 's,^ExecStart=/usr/local/bin/,,p')`)
	m.check(err)
	m.node = node
}
