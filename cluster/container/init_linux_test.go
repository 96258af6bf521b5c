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
			file := filepath.Join(t.TempDir(), initFile)
			program, err := initProgram(arch, c.args[0], "/missing::/usr/bin:/bin")
			if err != nil {
				t.Fatal(err)
			}
			if err := os.WriteFile(file, program, 0o700); err != nil {
				t.Fatal(err)
			}

			cmd := exec.Command(file, c.args...)
			if arch != runtime.GOARCH {
				cmd = exec.Command(emulator, cmd.Args...)
			}

			cmd.Env = append(os.Environ(), "WORD=value")
			output, err := cmd.CombinedOutput()
			if string(output) != c.output || cmd.ProcessState.ExitCode() != c.code {
				t.Errorf("%s: %s gives %q, %v", arch, strings.Join(c.args, " "), output, err)
			}
		}
	}
}
