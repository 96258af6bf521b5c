// Package crilog has the logs of containers in the format and the places of Kubernetes' container runtime interface,
// which log shippers read. The keeper of containers writes them, and package podlog turns them back into lines.
//
// A container's log is a directory. Each run appends to RESTARTS.log, which rotation renames to RESTARTS.log.TIME. A
// file has one record in each line: the time, the stream, F or P, and the text. P means that the container's line goes
// on in the next record of that stream. A container's bytes never begin a line of the file, so they cannot pass for a
// record.
package crilog

import (
	"bytes"
	"time"
)

// Stream is one of the two that a container writes.
type Stream int

// The streams. A terminal has only Stdout.
const (
	Stdout Stream = iota
	Stderr
	Streams // their number
)

var streamNames = [Streams]string{"stdout", "stderr"}

func (s Stream) String() string { return streamNames[s] }

const (
	// MaxText is the most bytes of a line that one record has, as with containerd.
	MaxText = 16 << 10

	// TimeFormat is RFC 3339 in UTC with all nine digits, so that each record's text begins in the same column.
	TimeFormat = "2006-01-02T15:04:05.000000000Z"

	headerBytes = len(TimeFormat + " stdout F ")
)

// Record is a line of a container, or a part of one.
type Record struct {
	Time    time.Time
	Stream  Stream
	Partial bool   // the line goes on
	Text    []byte // with the newline, unless the record is Partial
}

// Size returns how many bytes of its file the record takes.
func (r *Record) Size() int {
	if r.Partial {
		return headerBytes + len(r.Text) + 1
	}
	return headerBytes + len(r.Text)
}

// appendHeader takes a time in TimeFormat.
func appendHeader(b, stamp []byte, stream Stream, partial bool) []byte {
	b = append(b, stamp...)
	b = append(b, ' ')
	b = append(b, streamNames[stream]...)
	if partial {
		return append(b, " P "...)
	}
	return append(b, " F "...)
}

// parser remembers the last time, which the records of one write share.
type parser struct {
	stamp []byte
	time  time.Time
}

// parse takes a line of a file with its newline. The record's text is a part of that line.
func (p *parser) parse(line []byte) (r Record, valid bool) {
	if len(line) <= headerBytes {
		return Record{}, false
	}

	switch string(line[len(TimeFormat):headerBytes]) {
	case " stdout F ":
	case " stdout P ":
		r.Partial = true
	case " stderr F ":
		r.Stream = Stderr
	case " stderr P ":
		r.Stream, r.Partial = Stderr, true
	default:
		return Record{}, false
	}

	if stamp := line[:len(TimeFormat)]; !bytes.Equal(stamp, p.stamp) {
		parsed, err := time.Parse(time.RFC3339Nano, string(stamp))
		if err != nil {
			return Record{}, false
		}
		p.stamp, p.time = append(p.stamp[:0], stamp...), parsed
	}

	r.Time, r.Text = p.time, line[headerBytes:]
	if r.Partial {
		r.Text = r.Text[:len(r.Text)-1]
	}

	return r, true
}
