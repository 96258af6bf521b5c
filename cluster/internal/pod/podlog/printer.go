package podlog

import (
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/pod/crilog"
)

// printer makes the text that a reader gets: it leaves out lines, adds their times, and keeps two sources out of one
// line.
type printer struct {
	timestamps bool
	since      time.Time
	skip       int // lines, from the first on

	out   []byte
	lines int // that have begun, with those left out

	// These are about the last line.
	unfinished bool
	hidden     bool
	from       source

	stampTime time.Time
	stamp     []byte
}

// source is a stream of a run. The zero value is the log's stream of bytes, which may go on with any other.
type source struct {
	isRecorded bool
	run        int
	stream     crilog.Stream
}

func (p *printer) needsTimes() bool { return p.timestamps || !p.since.IsZero() }

// print adds a line or a part of one. A line has the time of its first part.
func (p *printer) print(text []byte, written time.Time, from source) {
	if len(text) == 0 {
		return
	}

	if from != p.from && from.isRecorded && p.from.isRecorded {
		p.endLine()
	}
	if !p.unfinished {
		p.beginLine(written)
	}

	if !p.hidden {
		p.out = append(p.out, text...)
	}
	p.unfinished, p.from = text[len(text)-1] != '\n', from
}

func (p *printer) beginLine(written time.Time) {
	p.lines++
	p.hidden = p.lines <= p.skip || written.Before(p.since)
	if p.hidden || !p.timestamps {
		return
	}

	if p.stamp == nil || !written.Equal(p.stampTime) {
		p.stampTime, p.stamp = written, written.UTC().AppendFormat(p.stamp[:0], crilog.TimeFormat+" ")
	}
	p.out = append(p.out, p.stamp...)
}

// endLine ends a line that is unfinished.
func (p *printer) endLine() {
	if p.unfinished && !p.hidden {
		p.out = append(p.out, '\n')
	}
	p.unfinished = false
}
