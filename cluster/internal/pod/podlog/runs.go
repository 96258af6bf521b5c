package podlog

import (
	"fmt"
	"os"
	"path/filepath"

	"github.com/clusterparts/clusterparts/cluster/internal/pod/crilog"
	"github.com/clusterparts/clusterparts/internal/atomicfile"
)

// lastRunFile has the numbers of an endedRun. Earlier versions write and read only the first two.
const lastRunFile = "pod.last-run"

// endedRun is what the last run that has ended wrote.
type endedRun struct {
	start, end int64 // in the stream of bytes
	number     int   // of its records, or -1
}

func (l *podLog) lastRun() endedRun {
	run := endedRun{number: -1}
	text, _ := os.ReadFile(filepath.Join(l.dir, lastRunFile)) // without it no run has ended
	_, _ = fmt.Sscan(string(text), &run.start, &run.end, &run.number)
	return run
}

// MarkEndOfRun is called when a run has ended by itself. If the mark cannot be written, the previous run's log is an
// earlier one's.
func (l *podLog) MarkEndOfRun() {
	number := crilog.LastRun(l.recordsPath())
	if number < 0 && !l.HasFile() {
		return
	}

	start := l.lastRun().end
	if _, end, err := l.bounds(); err == nil {
		_ = atomicfile.Write(filepath.Join(l.dir, lastRunFile), fmt.Append(nil, start, end, number))
	}
}

// EndOfLastRun returns at most that many bytes, or what can be read of them.
func (l *podLog) EndOfLastRun(size int) string {
	var text []byte
	keepEnd := func(data []byte) error {
		text = append(text, data...)
		text = text[max(len(text)-size, 0):]
		return nil
	}

	_ = l.readOnce(Query{Previous: true, Tail: size}, keepEnd) // no line is shorter than a byte
	return string(text)
}
