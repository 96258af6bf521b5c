package filecall

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io/fs"
	"time"

	"github.com/clusterparts/clusterparts/cluster/session"
)

const maxRecordBytes = 64 << 10

// record is a line of JSON in the output of Stat, ReadDir or Watch. It has numbers for the time, since a file's year
// can be one that JSON refuses.
type record struct {
	Name []byte         `json:"name,omitempty"`
	Op   session.FileOp `json:"op,omitempty"`

	Size       int64       `json:"size,omitempty"`
	Mode       fs.FileMode `json:"mode,omitempty"`
	Seconds    int64       `json:"s,omitempty"`
	Nanos      int64       `json:"ns,omitempty"`
	Owner      []byte      `json:"owner,omitempty"`
	Group      []byte      `json:"group,omitempty"`
	Target     []byte      `json:"target,omitempty"`
	Attributes [][2][]byte `json:"attributes,omitempty"` // names and values
}

func recordOf(info session.FileInfo) record {
	r := record{
		Name:    []byte(info.Name),
		Size:    info.Size,
		Mode:    info.Mode,
		Seconds: info.Modified.Unix(),
		Nanos:   int64(info.Modified.Nanosecond()),
		Owner:   []byte(info.Owner),
		Group:   []byte(info.Group),
		Target:  []byte(info.Target),
	}

	for name, value := range info.Attributes {
		r.Attributes = append(r.Attributes, [2][]byte{[]byte(name), []byte(value)})
	}

	return r
}

func (r *record) fileInfo() session.FileInfo {
	info := session.FileInfo{
		Name:     string(r.Name),
		Size:     r.Size,
		Mode:     r.Mode,
		Modified: time.Unix(r.Seconds, r.Nanos),
		Owner:    string(r.Owner),
		Group:    string(r.Group),
		Target:   string(r.Target),
	}

	if len(r.Attributes) > 0 {
		info.Attributes = map[string]string{}
	}
	for _, pair := range r.Attributes {
		info.Attributes[string(pair[0])] = string(pair[1])
	}

	return info
}

// recordWriter decodes an output, wherever its writes cut it.
type recordWriter struct {
	each func(r *record, size int) error
	line []byte // unfinished
}

func (w *recordWriter) Write(p []byte) (int, error) {
	for part := range bytes.Lines(p) {
		if len(w.line)+len(part) > maxRecordBytes {
			return 0, fmt.Errorf("%w: the record of a file has more than %d bytes", session.ErrLimit, maxRecordBytes)
		}

		w.line = append(w.line, part...)
		if !bytes.HasSuffix(part, []byte("\n")) {
			break
		}

		var r record
		if err := json.Unmarshal(w.line, &r); err != nil {
			return 0, fmt.Errorf("decoding the record of a file: %w", err)
		}
		if err := w.each(&r, len(w.line)); err != nil {
			return 0, err
		}
		w.line = w.line[:0]
	}

	return len(p), nil
}
