// Command commands checks that orchestrator and sandbox in $BIN still accept each command, argument, flag, setting and
// environment variable of the release. It depends on exit statuses, and on no wording. It starts no node.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"time"

	"example.com/released/internal/check"
)

const (
	statusDone        = 0
	statusFailed      = 1
	statusWrongSyntax = 2
)

// program is the name of a program in $BIN.
type program string

type result struct {
	status int
	output string
}

func main() {
	dir := check.Must(os.MkdirTemp("", "commands"))
	defer os.RemoveAll(dir)
	check.Nil(os.Chdir(dir))

	writeFile("empty.yaml", "")
	writeFile("file", "neither an image nor a backup")

	orchestrator, sandbox := program("orchestrator"), program("sandbox")
	for _, p := range []program{orchestrator, sandbox} {
		p.checkHelp()
		p.checkCommands("commands.txt")
		p.checkSettingsFile()
		p.checkSettingsSet()
		p.checkUnit()
	}

	orchestrator.expect("demo -h", statusDone)
	orchestrator.checkSettings("settings.txt")

	sandbox.checkCommands("sandbox-commands.txt")
	sandbox.checkSettings("sandbox-settings.txt")
}

func (p program) checkHelp() {
	// Without these refusals, the other exit statuses would prove nothing.
	p.expect("no-such-command -h", statusWrongSyntax)
	p.expect("token no-such-role -h", statusWrongSyntax)
	p.expect("status -no-such-flag -h", statusWrongSyntax)

	p.expect("help", statusDone)
	p.expect("-h", statusDone)
}

func (p program) checkCommands(file string) {
	for _, line := range check.Lines("commands/" + file) {
		outcome, command, _ := strings.Cut(line, ": ")
		command += " -config empty.yaml -dir node"

		switch outcome {
		case "works":
			p.expect(command, statusDone)
		case "fails":
			p.expect(command, statusFailed)
		default: // help is printed once all earlier flags have been accepted
			p.expect(command+" -h", statusDone)
		}
	}
}

func (p program) checkSettingsSet() {
	writeFile("edited.yaml", "")
	p.expect("settings set network.mtu 1400 -config edited.yaml -dir node", statusDone)

	text := string(check.Must(os.ReadFile("edited.yaml")))
	check.That("settings set writes the file", strings.Contains(text, "mtu: 1400"), text)
}

// A file is accepted if "status" gets as far with it as with an empty file: to the node that is not running.
func (p program) checkSettings(file string) {
	statusWith := func(text string) result {
		writeFile("settings.yaml", text)

		return p.run(nil, "status -config settings.yaml -dir node")
	}

	accepted := statusWith("")
	check.That("an unknown setting is refused", statusWith("noSuchSetting: 1") != accepted)
	check.That("an unknown nested setting is refused", statusWith("api: {noSuchSetting: 1}") != accepted)

	for _, line := range check.Lines("commands/" + file) {
		got := statusWith(line)
		check.That("the setting is accepted: "+line, got == accepted, got)
	}
}

// An error in a file shows that the file is read.
func (p program) checkSettingsFile() {
	writeFile("bad.yaml", "noSuchSetting: 1")
	accepted := p.run(nil, "status -config empty.yaml -dir node")
	refused := p.run(nil, "status -config bad.yaml -dir node")
	variable := []string{strings.ToUpper(string(p)) + "_CONFIG=bad.yaml"}

	got := p.run(variable, "status -dir node")
	check.That("the variable names the file", got == refused, got)

	got = p.run(variable, "status -config empty.yaml -dir node")
	check.That("-config overrides the variable", got == accepted, got)

	writeFile("dir.yaml", "dir: node")
	got = p.run(nil, "status -config dir.yaml")
	check.That("the setting dir does what -dir does", got == accepted, got)

	writeFile("dir.yaml", "dir: elsewhere")
	got = p.run(nil, "status -config dir.yaml -dir node")
	check.That("-dir overrides the setting dir", got == accepted, got)

	if exec.Command("unshare", "-rm", "mount", "-t", "tmpfs", "tmpfs", "/etc").Run() != nil {
		fmt.Println("left out: the default file, for lack of a mount namespace")
		return
	}

	const script = `mount -t tmpfs tmpfs /etc && cp bad.yaml "/etc/${0##*/}.yaml" && exec "$0" status -dir node`
	got = runProgram(nil, "unshare", "-rm", "sh", "-c", script, p.path())
	check.That("the default file is in /etc", strings.Contains(got.output, "noSuchSetting"), got)
}

func (p program) checkUnit() {
	got := p.run(nil, "unit -config empty.yaml")
	startsNode := strings.Contains(got.output, "\nExecStart=/usr/local/bin/"+string(p)+" up")
	check.That("unit prints a unit for systemd", got.status == statusDone && startsNode, got)
}

func (p program) expect(line string, status int) {
	got := p.run(nil, line)
	check.That(fmt.Sprintf("%s %s ends with status %d", p, line, status), got.status == status, got)
}

func (p program) run(env []string, line string) result {
	return runProgram(env, p.path(), strings.Fields(line)...)
}

func (p program) path() string {
	return os.Getenv("BIN") + "/" + string(p)
}

func runProgram(env []string, program string, args ...string) result {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()

	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Env = append([]string{"PATH=" + os.Getenv("PATH")}, env...)

	output, err := cmd.CombinedOutput()
	if !errors.As(err, new(*exec.ExitError)) {
		check.Nil(err)
	}

	return result{cmd.ProcessState.ExitCode(), string(output)}
}

func writeFile(name, text string) {
	check.Nil(os.WriteFile(name, []byte(text), 0o600))
}
