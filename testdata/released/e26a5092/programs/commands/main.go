// Command commands checks that the program in $ORCHESTRATOR still accepts each command, argument, flag, setting and
// environment variable of the release. It depends on exit statuses, and on no wording. It starts no node.
package main

import (
	"context"
	_ "embed"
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

var (
	//go:embed commands.txt
	commandLines string

	//go:embed settings.txt
	settingLines string
)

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

	checkCommands()
	checkSettings()
	checkSettingsFile()
	checkUnit()
}

func checkCommands() {
	// Without these refusals, the exit statuses below would prove nothing.
	expect("no-such-command -h", statusWrongSyntax)
	expect("token no-such-role -h", statusWrongSyntax)
	expect("status -no-such-flag -h", statusWrongSyntax)

	expect("help", statusDone)
	expect("-h", statusDone)

	for _, line := range withoutComments(commandLines) {
		line += " -config empty.yaml -dir node"

		// Help is printed once all earlier flags have been accepted.
		expect(line+" -h", statusDone)

		// The other commands have no node to ask, or a bad file, which they find after they have counted their arguments.
		switch strings.Fields(line)[0] {
		case "up", "join", "demo", "unit":
		default:
			expect(line, statusFailed)
		}
	}

	// A damaged token stops these commands before they start a node. The program "directories" joins with a good token.
	writeFile("damaged.yaml", "token: damaged")
	expect("join 127.0.0.1 127.0.0.2:7000 -config damaged.yaml -dir node", statusFailed)
}

// A file is accepted if "status" gets as far with it as with an empty file: to the node that is not running.
func checkSettings() {
	statusWith := func(text string) result {
		writeFile("settings.yaml", text)

		return run(nil, "status -config settings.yaml -dir node")
	}

	accepted := statusWith("")
	check.That("an unknown setting is refused", statusWith("noSuchSetting: 1") != accepted)
	check.That("an unknown nested setting is refused", statusWith("api: {noSuchSetting: 1}") != accepted)

	for _, line := range withoutComments(settingLines) {
		got := statusWith(line)
		check.That("the setting is accepted: "+line, got == accepted, got)
	}
}

// An error in a file shows that the file is read.
func checkSettingsFile() {
	writeFile("bad.yaml", "noSuchSetting: 1")
	accepted := run(nil, "status -config empty.yaml -dir node")
	refused := run(nil, "status -config bad.yaml -dir node")
	variable := []string{"ORCHESTRATOR_CONFIG=bad.yaml"}

	got := run(variable, "status -dir node")
	check.That("ORCHESTRATOR_CONFIG names the file", got == refused, got)

	got = run(variable, "status -config empty.yaml -dir node")
	check.That("-config overrides ORCHESTRATOR_CONFIG", got == accepted, got)

	writeFile("dir.yaml", "dir: node")
	got = run(nil, "status -config dir.yaml")
	check.That("the setting dir does what -dir does", got == accepted, got)

	writeFile("dir.yaml", "dir: elsewhere")
	got = run(nil, "status -config dir.yaml -dir node")
	check.That("-dir overrides the setting dir", got == accepted, got)

	if exec.Command("unshare", "-rm", "mount", "-t", "tmpfs", "tmpfs", "/etc").Run() != nil {
		fmt.Println("left out: /etc/orchestrator.yaml, for lack of a mount namespace")
		return
	}

	const script = `mount -t tmpfs tmpfs /etc && cp bad.yaml /etc/orchestrator.yaml && exec "$0" status -dir node`
	got = runProgram(nil, "unshare", "-rm", "sh", "-c", script, os.Getenv("ORCHESTRATOR"))
	check.That("/etc/orchestrator.yaml is the default file", strings.Contains(got.output, "noSuchSetting"), got)
}

func checkUnit() {
	got := run(nil, "unit -config empty.yaml")
	startsNode := strings.Contains(got.output, "\nExecStart=/usr/local/bin/orchestrator up")
	check.That("unit prints a unit for systemd", got.status == statusDone && startsNode, got)
}

func expect(line string, status int) {
	got := run(nil, line)
	check.That(fmt.Sprintf("%q ends with status %d", line, status), got.status == status, got)
}

func run(env []string, line string) result {
	return runProgram(env, os.Getenv("ORCHESTRATOR"), strings.Fields(line)...)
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

func withoutComments(text string) []string {
	var lines []string
	for line := range strings.Lines(text) {
		if !strings.HasPrefix(line, "#") {
			lines = append(lines, strings.TrimSpace(line))
		}
	}

	return lines
}
