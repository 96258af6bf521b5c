package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/internal/retry"
)

const (
	loggedLines = 100_000
	logBursts   = 5
)

func measureLogs(ctx context.Context) (workRound, error) {
	return compareWork(ctx, []string{"talker"}, (*podMachine).measureLogging)
}

// measureLogging returns the CPU that a burst of lines adds to that of the idle machine. The lines go into the
// container's own pipe from outside the machine, so the work of printing them counts for neither side.
func (m *podMachine) measureLogging(ctx context.Context) (float64, error) {
	retry.Sleep(ctx, settleDelay) // if ctx has ended, the next step fails
	idleTime, idleCPU, err := m.timeWork(func() error { retry.Sleep(ctx, settleDelay); return ctx.Err() })
	if err != nil {
		return 0, err
	}

	stdout, err := m.openPodsOutput()
	if err != nil {
		return 0, err
	}
	defer stdout.Close()
	defer context.AfterFunc(ctx, func() { stdout.Close() })()

	var cpus []float64
	for burst := range logBursts {
		took, cpu, err := m.timeWork(func() error { return m.logBurst(ctx, stdout, burst) })
		if err != nil {
			return 0, err
		}
		cpus = append(cpus, max(cpu-idleCPU/idleTime*took, 0))
	}

	return median(cpus), nil
}

func (m *podMachine) openPodsOutput() (*os.File, error) {
	for _, pid := range m.PIDs() {
		comm, _ := os.ReadFile(fmt.Sprintf("/proc/%d/comm", pid)) // it may have ended
		if string(comm) == podProgram+"\n" {
			return os.OpenFile(fmt.Sprintf("/proc/%d/fd/1", pid), os.O_WRONLY, 0)
		}
	}

	return nil, errors.New("the pod does not run its program")
}

// logBurst writes each line of 100 bytes by itself, as most loggers do, and returns when a file has the last.
func (m *podMachine) logBurst(ctx context.Context, stdout io.Writer, burst int) error {
	var line []byte
	for i := range loggedLines {
		line = fmt.Appendf(line[:0], "%-87s %2d %8d\n", "GET /shop/basket has been answered with 200", burst, i)
		if _, err := stdout.Write(line); err != nil {
			return fmt.Errorf("writing to the pod's output: %w", err)
		}
	}

	record := append([]byte(" stdout F "), line...)
	for {
		files, _ := filepath.Glob(m.dir + "/log/pods/default_talker_*/*/0.log*") // the pattern is valid
		if slices.ContainsFunc(files, func(path string) bool { return fileEndsWith(path, record) }) {
			return nil
		}
		if !retry.Sleep(ctx, 5*time.Millisecond) {
			return fmt.Errorf("waiting for the last line in the pod's log: %w", ctx.Err())
		}
	}
}

func fileEndsWith(path string, want []byte) bool {
	f, err := os.Open(path)
	if err != nil { // it has just been rotated
		return false
	}
	defer f.Close()

	_, _ = f.Seek(-int64(len(want)), io.SeekEnd) // a shorter file differs anyway
	end := make([]byte, len(want))
	_, err = io.ReadFull(f, end)
	return err == nil && bytes.Equal(end, want)
}
