package container

import (
	"flag"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
)

var emulatesInit = flag.Bool("emulate-init", false, "TestInitProgram runs each architecture's program, with qemu-user")

func TestInitProgram(t *testing.T) {
	cases := []struct {
		args   []string
		output string
		code   int
	}{
		{[]string{"sh", "-c", `echo "$0,$1,$WORD"; exit 200`, "a b", ""}, "a b,,value\n", 200},
		{[]string{"/bin/sh", "-c", "kill -9 $$"}, "", 137},
		{[]string{"sh", "-c", "trap 'exit 9' USR1; kill -USR1 $PPID; while :; do sleep 0.01; done"}, "", 9},
		{[]string{"sh", "-c", "set -- $(cat /proc/$$/stat); [ $5 = $$ ]"}, "", 0}, // it leads its group
		{[]string{"grep", "SigBlk", "/proc/self/status"}, "SigBlk:\t0000000000000000\n", 0},
		{[]string{"nothing"}, "init: \"nothing\" is missing, or cannot be executed\n", 127},
		{[]string{""}, "init: \"\" is missing, or cannot be executed\n", 127},
	}

	for arch, emulator := range map[string]string{"amd64": "qemu-x86_64", "arm64": "qemu-aarch64"} {
		if arch != runtime.GOARCH && !*emulatesInit {
			continue
		}

		for _, c := range cases {
			cmd := initCommand(t, arch, emulator, c.args, false)
			cmd.Env = append(os.Environ(), "WORD=value")
			output, err := cmd.CombinedOutput()
			if string(output) != c.output || cmd.ProcessState.ExitCode() != c.code {
				t.Errorf("%s: %s gives %q, %v", arch, strings.Join(c.args, " "), output, err)
			}
		}

		// An orphan kills it once it has reaped its child. Had it passed SIGTERM on, or exited, the code would differ.
		const script = "kill $PPID; (while [ -e /proc/$$ ]; do sleep 0.01; done; kill -9 $PPID) & echo ran; exit 3"
		cmd := initCommand(t, arch, emulator, []string{"sh", "-c", script}, true)
		if output, err := cmd.CombinedOutput(); string(output) != "ran\n" || cmd.ProcessState.Exited() {
			t.Errorf("%s: an idle init gives %q, %v", arch, output, err)
		}
	}
}

func initCommand(t *testing.T, arch, emulator string, args []string, idles bool) *exec.Cmd {
	file := filepath.Join(t.TempDir(), initFile)
	program, err := initProgram(arch, args, "/missing::/usr/bin:/bin", idles)
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(file, program, 0o700); err != nil {
		t.Fatal(err)
	}

	cmd := exec.Command(file, args...)
	if arch != runtime.GOARCH {
		return exec.Command(emulator, cmd.Args...)
	}

	return cmd
}
