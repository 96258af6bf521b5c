package process

import (
	"bufio"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"
)

func TestMemoryThatForksShareCountsOnce(t *testing.T) {
	if text, _ := os.ReadFile("/proc/self/smaps_rollup"); !strings.Contains(string(text), "Pss_Anon:") {
		t.Skip("this kernel does not tell a process's share")
	}

	// The shell holds 4 MB, and at each line of its input says so, first alone and then with eight forks.
	cmd := exec.Command("/bin/sh", "-c", `exec 3<&0; x=$(printf %4000000s x); echo; read -r y
		for i in 1 2 3 4 5 6 7 8; do read -r y <&3 & done; echo; wait`)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	in, _ := cmd.StdinPipe() // they fail only after Start
	out, _ := cmd.StdoutPipe()
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	defer cmd.Wait()
	defer in.Close()

	lines, id := bufio.NewScanner(out), processID{PID: cmd.Process.Pid}
	measure := func() int64 {
		lines.Scan()
		return (&processRun{}).measure(&process{processRecord: processRecord{Shim: id, Main: id}}).Memory
	}

	alone := measure()
	if _, err := in.Write([]byte("\n")); err != nil {
		t.Fatal(err)
	}
	if forked := measure(); alone < 4e6 || forked < alone*9/10 || forked > 2*alone {
		t.Errorf("%d bytes alone, %d with forks", alone, forked)
	}
}

func TestProcessorTimeIncludesChildrenThatHaveEnded(t *testing.T) {
	cmd := exec.Command("/bin/sh", "-c", `(i=0; while [ $i -lt 100000 ]; do i=$((i+1)); done); echo; read -r y; true`)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	in, _ := cmd.StdinPipe() // they fail only after Start
	out, _ := cmd.StdoutPipe()
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}

	bufio.NewScanner(out).Scan()
	id := processID{PID: cmd.Process.Pid}
	measured := (&processRun{}).measure(&process{processRecord: processRecord{Shim: id, Main: id}}).CPU
	in.Close()
	if err := cmd.Wait(); err != nil {
		t.Fatal(err)
	}

	// Each of the four numbers is rounded down to a tick, and the shell's end takes a little.
	used := cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()
	if measured == 0 || (used-measured).Abs() > 50*time.Millisecond+used/10 {
		t.Errorf("measured %v, and wait4 says %v", measured, used)
	}
}
