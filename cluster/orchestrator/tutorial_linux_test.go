package orchestrator_test

import (
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"
)

type tutorialStep struct {
	machine         int
	command, output string
}

func readTutorial() (steps []*tutorialStep) {
	prompt := regexp.MustCompile(`^m([1-3])# (.*)`)
	for _, block := range regexp.MustCompile("(?s)```console\n(.*?)\n```").
		FindAllStringSubmatch(readText("docs/tutorial.md"), -1) {
		for line := range strings.SplitSeq(block[1], "\n") {
			if typed := prompt.FindStringSubmatch(line); typed != nil {
				steps = append(steps, &tutorialStep{machine: int(typed[1][0] - '1'), command: typed[2]})
			} else if last := steps[len(steps)-1]; strings.Contains(last.command, "<<'EOF'") &&
				!strings.HasSuffix(last.command, "\nEOF") {
				last.command += "\n" + line
			} else {
				last.output += line + "\n"
			}
		}
	}

	return steps
}

func TestTutorial(t *testing.T) {
	skipUnlessLong(t)
	machines, token := bootMachines(t, "m1", "m2", "m3"), ""
	cache := strings.TrimSpace(string(must(exec.Command("go", "env", "GOCACHE").Output())))

	machines[0].Env = append(machines[0].Env, "GOCACHE="+cache, "GOFLAGS="+os.Getenv("GOFLAGS"))
	for _, step := range readTutorial() {
		m, command, said := machines[step.machine], strings.ReplaceAll(step.command, "<token>", token), ""
		if variable, isExport := strings.CutPrefix(command, "export "); isExport {
			m.Env = append(m.Env, variable)
		} else if command == "orchestrator up" || strings.Contains(command, "orchestrator join") {
			said = m.start(command)
		} else {
			said = m.succeeds("exec bash -ec '"+strings.ReplaceAll(command, "'", `'\''`)+"'", "")
		}

		shown := "(?m)^" + strings.ReplaceAll(regexp.QuoteMeta(step.output), `\.\.\.`, ".*")
		t.Logf("%s# %.80s\n%.400s", m.Name, command, said)
		if step.output == "<token>\n" {
			token = said
		} else if !regexp.MustCompile(shown).MatchString(said + "\n") {
			t.Fatalf("the tutorial shows:\n%s", step.output)
		}
	}

	first := machines[0]
	first.succeeds("cat answers", "hello from")

	// In place of the handover to systemd.
	first.succeeds("until [ $(kubectl get pods -o name | wc -l) = 3 ]; do sleep 0.2; done", "")
	for _, m := range machines {
		const listProcesses = "grep -slx hello /proc/[0-9]*/comm || true"
		before := m.succeeds(listProcesses, "")
		m.stop()
		m.start("orchestrator up")
		m.succeeds("curl -fsS --retry 5 --retry-all-errors -H 'Host: hello.example.com' http://"+m.Addr.String(),
			"hello from version 1")
		m.succeeds(listProcesses, before)
	}
}
