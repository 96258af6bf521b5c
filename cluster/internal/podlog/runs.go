package podlog

import (
	"fmt"
	"os"
	"path/filepath"

	"github.com/clusterparts/clusterparts/internal/atomicfile"
)

// lastRunFile has the offsets in the stream between which the last run that has ended wrote.
const lastRunFile = "pod.last-run"

func (l *podLog) lastRun() (start, end int64) {
	text, _ := os.ReadFile(filepath.Join(l.dir, lastRunFile)) // without it no run has ended
	_, _ = fmt.Sscan(string(text), &start, &end)
	return start, end
}

// MarkEndOfRun is called when a run has ended by itself. If the mark cannot be written, the previous run's log is an
// earlier one's.
func (l *podLog) MarkEndOfRun() {
	if !l.HasFile() {
		return
	}
	_, start := l.lastRun()
	if _, end, err := l.bounds(); err == nil {
		_ = atomicfile.Write(filepath.Join(l.dir, lastRunFile), fmt.Append(nil, start, end))
	}
}

// EndOfLastRun returns at most that many bytes, or what can be read of them.
func (l *podLog) EndOfLastRun(size int64) (text string) {
	start, end := l.lastRun()
	for start = max(start, end-size); start < end; {
		data, at, err := l.readFrom(start, make([]byte, end-start))
		if err != nil || len(data) == 0 {
			break
		}
		text, start = text+string(data), at+int64(len(data))
	}
	return text
}
