package podlog

import (
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/pod/crilog"
)

// joinWindow is how many bytes of records may pass while a line waits for its end. It bounds the memory of a reader.
const joinWindow = 1 << 20

// joiner puts the parts of a line together, so that no line of the other stream comes between them.
type joiner struct {
	run   int
	lines [crilog.Streams]heldLine
}

// heldLine is the beginning of a line that has not been printed.
type heldLine struct {
	text    []byte
	written time.Time
	passed  int  // bytes of records since it began
	isStale bool // it was there at the last call of releaseStale
}

// add prints the line that a record ends.
func (j *joiner) add(p *printer, r *crilog.Record) {
	line := &j.lines[r.Stream]
	if len(line.text) == 0 && !r.Partial {
		p.print(r.Text, r.Time, source{true, j.run, r.Stream})
		return
	}

	if len(line.text) == 0 {
		*line = heldLine{text: line.text, written: r.Time}
	}

	line.text = append(line.text, r.Text...)
	if !r.Partial {
		j.release(p, r.Stream)
	}
}

// pass is called for each record before add, also for one that is left out.
func (j *joiner) pass(p *printer, run, size int) {
	if run != j.run {
		j.releaseAll(p)
		j.run = run
	}

	for stream := range crilog.Streams {
		line := &j.lines[stream]
		line.passed += size
		if line.passed > joinWindow {
			j.release(p, stream)
		}
	}
}

func (j *joiner) release(p *printer, stream crilog.Stream) {
	line := &j.lines[stream]
	p.print(line.text, line.written, source{true, j.run, stream})
	*line = heldLine{text: line.text[:0]}
}

// releaseAll prints the unfinished lines in the order of their beginnings.
func (j *joiner) releaseAll(p *printer) {
	if j.lines[crilog.Stderr].written.Before(j.lines[crilog.Stdout].written) {
		j.release(p, crilog.Stderr)
	}

	for stream := range crilog.Streams {
		j.release(p, stream)
	}
}

// releaseStale prints the lines that have not ended since the last call, such as a prompt.
func (j *joiner) releaseStale(p *printer) {
	for stream := range crilog.Streams {
		if j.lines[stream].isStale {
			j.release(p, stream)
		}
		j.lines[stream].isStale = true
	}
}
