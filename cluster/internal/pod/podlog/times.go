package podlog

import (
	"encoding/binary"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"sort"
	"time"

	"github.com/clusterparts/clusterparts/internal/atomicfile"
)

// The times of a log's lines are beside it, since a process writes its bytes as they are. A mark in timesFile has an
// offset in the stream, and when the last byte before it was written, as two numbers of eight bytes. That time is the
// file's time of change, so anybody can add a mark, also late.
const (
	timesFile = "pod.log-times"
	markBytes = 16

	// MarkInterval is how long after a mark a writer adds the next, before it writes more.
	MarkInterval = 100 * time.Millisecond
)

type mark struct{ end, nanoseconds int64 }

func (m mark) time() time.Time { return time.Unix(0, m.nanoseconds) }

func decodeMark(b []byte) mark {
	return mark{int64(binary.BigEndian.Uint64(b)), int64(binary.BigEndian.Uint64(b[8:]))}
}

// searchMarks returns the first mark beyond an offset.
func searchMarks(f *os.File, size, offset int64) (m mark, found bool) {
	read := func(i int) mark {
		var b [markBytes]byte
		_, _ = f.ReadAt(b[:], int64(i)*markBytes) // then it is beyond nothing
		return decodeMark(b[:])
	}
	m = read(sort.Search(int(size/markBytes), func(i int) bool { return read(i).end > offset }))
	return m, m.end > offset
}

// addMark needs the lock on the files. Without the mark, lines get the time of the next.
func (l *podLog) addMark(log fs.FileInfo) error {
	f, err := os.OpenFile(filepath.Join(l.dir, timesFile), os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}

	info, err := f.Stat()
	if err != nil {
		return errors.Join(err, f.Close())
	}

	end, at := l.base+log.Size(), info.Size()-info.Size()%markBytes // a full disk may have torn the last
	var b [markBytes]byte
	_, _ = f.ReadAt(b[:], at-markBytes) // without a mark, b stays zero

	if decodeMark(b[:]).end > end { // a process has truncated the log
		at, err = 0, f.Truncate(0)
	}

	if err == nil && decodeMark(b[:]).end != end {
		_, err = f.WriteAt(binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(nil, uint64(end)),
			uint64(log.ModTime().UnixNano())), at)
	}

	if err = errors.Join(err, f.Close()); err == nil && at >= l.logs.FileSize/4 {
		return l.thinMarks()
	}

	return err
}

// thinMarks drops the marks of what has been rotated away and, if that frees less than half, every second one of the
// others.
func (l *podLog) thinMarks() error {
	path := filepath.Join(l.dir, timesFile)
	data, err := os.ReadFile(path)
	if err != nil {
		return err
	}

	marks := slices.DeleteFunc(slices.Collect(slices.Chunk(data, markBytes)), func(b []byte) bool {
		return len(b) < markBytes || decodeMark(b).end <= l.start()
	})

	var kept []byte
	for i, b := range marks {
		if len(marks)*markBytes <= len(data)/2 || (len(marks)-i)%2 == 1 {
			kept = append(kept, b...)
		}
	}

	return atomicfile.Write(path, kept)
}

// markOf returns the time of a byte, and how far that holds. What has no mark yet is as old as the file.
func (l *podLog) markOf(offset int64) mark {
	l.mu.Lock()
	defer l.mu.Unlock()
	defer l.lockFiles()()

	if f, err := os.Open(filepath.Join(l.dir, timesFile)); err == nil {
		defer f.Close()
		if info, err := f.Stat(); err == nil && l.isInPlace() {
			if m, found := searchMarks(f, info.Size(), offset); found {
				return m
			}
		}
	}

	if info, err := l.file.Stat(); err == nil {
		return mark{l.base + info.Size(), info.ModTime().UnixNano()}
	}

	return mark{}
}
