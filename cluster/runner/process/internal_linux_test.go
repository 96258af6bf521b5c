package process

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"
)

// Each shell runs the shim with its watchdog, whose first line comes later than bash would wait with TMOUT.
func TestVariablesDoNotSteerTheShell(t *testing.T) {
	want := []string{
		"A=a b  'c' $d \\", "GROUPS=g", "IFS=:", "RANDOM=yes", "SECONDS=90", "SHLVL=x", "TMOUT=0.01", "UID=7", "a.b=1",
		"shim_go=kept",
	}
	for _, shell := range []string{"/bin/sh", "/bin/bash", "/bin/busybox"} {
		link := filepath.Join(t.TempDir(), "sh")
		if _, err := os.Stat(shell); err != nil || os.Symlink(shell, link) != nil {
			continue
		}

		for _, byEnv := range []bool{false, envExpands()} {
			cmd := &exec.Cmd{
				Path:        envProgram,
				Args:        []string{"env"},
				Env:         slices.Clone(want),
				SysProcAttr: &syscall.SysProcAttr{Setsid: true},
			}
			if err := wrapInShim(cmd, true, "", func() bool { return byEnv }); err != nil {
				t.Fatal(err)
			}

			cmd.Path, cmd.Args[0], cmd.Args[2] = link, "sh", strings.ReplaceAll(cmd.Args[2], "/bin/sh", link)
			gate, opener, _ := os.Pipe()
			lifeline, holder, _ := os.Pipe()
			null, _ := os.OpenFile(os.DevNull, os.O_WRONLY, 0)
			cmd.ExtraFiles = []*os.File{gate, null, null, null, lifeline}
			time.AfterFunc(100*time.Millisecond, func() { opener.WriteString("\n") })
			out, _ := cmd.Output() // it kills itself

			for _, f := range []*os.File{gate, opener, lifeline, holder, null} {
				f.Close()
			}

			got := slices.DeleteFunc(strings.Split(string(out), "\n"), func(entry string) bool {
				return entry == "" || strings.HasPrefix(entry, "PWD=") || strings.HasPrefix(entry, "PATH=") ||
					strings.HasPrefix(entry, "_=")
			})

			slices.Sort(got)
			if !slices.Equal(got, want) {
				t.Errorf("%s, by env %v: %q", shell, byEnv, got)
			}
		}
	}
}

func TestCopierOutlastsAFullDisk(t *testing.T) {
	full, err := os.OpenFile("/dev/full", os.O_WRONLY, 0)
	if err != nil {
		t.Skip(err)
	}
	defer full.Close()

	cmd := exec.Command("/bin/sh", "-c", copierScript, "copier", "cat")
	output := strings.NewReader(strings.Repeat("line\n", 100_000))

	cmd.Stdin, cmd.Stdout = output, full
	if err := cmd.Run(); err != nil || output.Len() > 0 {
		t.Errorf("it has ended with %v, and left %d bytes unread", err, output.Len())
	}
}

func FuzzProcessFiles(f *testing.F) {
	f.Add(`{"version":1,"shim":{"pid":-1},"main":{"pid":0}}`)
	f.Add("0\n")
	f.Fuzz(func(t *testing.T, text string) {
		dir := t.TempDir()
		os.WriteFile(filepath.Join(dir, processRecordFile), []byte(text), 0o600)
		os.WriteFile(filepath.Join(dir, processStatusFile), []byte(text), 0o600)
		if record, _ := readProcessRecord(dir); record != nil && min(record.Shim.PID, record.Main.PID) <= 1 {
			t.Errorf("a signal to %+v would reach other processes", record)
		}
		if status := readProcessStatus(dir); status.exited && !status.started {
			t.Error("it has exited without a start")
		}
	})
}
