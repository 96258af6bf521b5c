// Package podlog keeps the logs of a node's pods, and streams them to other nodes.
//
// A log has two parts, and a file's name alone says to which it belongs. The output of a container is in records, which
// package crilog describes. All else is one stream of bytes: the output of processes, Running.Log, and what a keeper
// before v0.4.0 logs of a container.
//
// The end of that stream is in the file "log", and what came before is in segments named "log.OFFSET", after their
// place in the stream. A process writes to "log" itself, so that it does not depend on the node process. It cannot be
// made to reopen the file, so rotation copies the file's beginning to a segment and then cuts it out. Where the file
// system cannot, it leaves a hole there, and "log-origin" has the offset in the stream at which the file begins.
package podlog

import (
	"bytes"
	"cmp"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/pod/poddir"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/atomicfile"
	"github.com/clusterparts/clusterparts/internal/platform"
)

const logFile, originFile = "log", "log-origin"

// Logs has the logs that are in use, so that a log's writers and readers share one podLog. It is safe for concurrent
// use.
type Logs struct {
	Root     poddir.Root
	FileSize int64 // in bytes, at which a file is rotated
	Files    int   // that a pod keeps, with the one that it writes

	mu   sync.Mutex
	open map[logRef]*podLog
}

type logRef struct {
	key       string
	placement uint64
	container string // "" for the main one
}

// podLog is the log of one placement of a pod.
type podLog struct {
	logs           *Logs
	ref            logRef
	dir            string
	users, writers int // guarded by the registry's mutex

	mu   sync.Mutex // held across I/O, since a rotation moves the bytes between the files
	file *os.File   // nil until it is needed; readers keep it when the pod's directory is removed
	layout
	markedAt   time.Time // when Write last added a mark
	markedEnd  int64     // the offset of this process's last mark
	hasRecords bool      // then each write needs its own time, to find its place among them
}

// layout says where the parts of the stream are.
type layout struct {
	segments []segment // the oldest first
	base     int64     // the offset in the stream at which the file begins
	hole     int64     // the length of the file's beginning that has gone to segments
}

// start returns the first offset that is kept.
func (l *layout) start() int64 {
	if len(l.segments) > 0 {
		return l.segments[0].start
	}
	return l.base + l.hole
}

type segment struct{ start, end int64 }

// Handle is one use of a log. That of a writer is a Running.Log.
type Handle struct {
	*podLog
	writer bool
	closed bool // guarded by podLog.mu
}

// Writer opens the log of a placement. It does no I/O, since most pods that are goroutines never write.
func (r *Logs) Writer(p *workload.Pod) *Handle {
	return r.ContainerWriter(p, p.MainName())
}

// ContainerWriter is Writer for any container.
func (r *Logs) ContainerWriter(p *workload.Pod, container string) *Handle {
	if container == p.MainName() {
		container = ""
	}
	return r.openLog(logRef{p.Key(), p.Status.Placement, container}, true)
}

// Dir returns the directory with the log of a container other than the main one, or with "" that of the pod.
func (r *Logs) Dir(key, container string) string {
	if container == "" {
		return r.Root.Of(key)
	}
	return filepath.Join(r.Root.Of(key), "pod.containers", container)
}

func (r *Logs) openLog(ref logRef, writer bool) *Handle {
	r.mu.Lock()
	defer r.mu.Unlock()

	l := r.open[ref]
	if l == nil {
		l = (&podLog{logs: r, ref: ref, dir: r.Dir(ref.key, ref.container)})
		if r.open == nil {
			r.open = map[logRef]*podLog{}
		}
		r.open[ref] = l
	}

	l.users++
	if writer {
		l.writers++
	}

	return &Handle{podLog: l, writer: writer}
}

// Close may be called any number of times.
func (h *Handle) Close() error {
	h.mu.Lock()
	defer h.mu.Unlock()

	if h.closed {
		return nil
	}

	h.closed = true
	r := h.logs
	r.mu.Lock()
	h.users--
	if h.writer {
		h.writers--
	}

	last := h.users == 0
	if last {
		delete(r.open, h.ref)
	}
	r.mu.Unlock()

	if last && h.file != nil {
		return h.file.Close()
	}

	return nil
}

func (l *podLog) hasWriters() bool {
	l.logs.mu.Lock()
	defer l.logs.mu.Unlock()
	return l.writers > 0
}

func (h *Handle) Write(b []byte) (int, error) {
	h.mu.Lock()
	defer h.mu.Unlock()

	if h.closed {
		return 0, fs.ErrClosed
	}

	if err := h.loadFiles(os.O_CREATE); err != nil {
		return 0, err
	}

	if h.hasRecords || time.Since(h.markedAt) >= MarkInterval {
		h.markedAt = time.Now()
		_ = h.rotateLocked(true) // the next call reports it
	}

	written, writeErr := h.file.Write(b)
	rotateErr := h.rotateLocked(false) // also after a failed write, since it may free the disk
	return written, cmp.Or(writeErr, rotateErr)
}

// OpenFile returns a descriptor for a process's output.
func (l *podLog) OpenFile() (*os.File, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := l.loadFiles(os.O_CREATE); err != nil {
		return nil, err
	}
	return os.OpenFile(l.file.Name(), os.O_WRONLY|os.O_APPEND, 0)
}

func (l *podLog) segmentPath(s segment) string {
	return filepath.Join(l.dir, logFile+"."+strconv.FormatInt(s.start, 10))
}

// loadFiles opens the log. Its layout is read with the lock, since another process may be rotating it.
func (l *podLog) loadFiles(flag int) error {
	if l.file != nil {
		return nil
	}

	file, err := os.OpenFile(filepath.Join(l.dir, logFile), os.O_RDWR|os.O_APPEND|flag, 0o600)
	if err != nil {
		return err
	}

	_ = lockFile(file, true) // without locks, no other process rotates
	l.layout, err = readLayout(l.dir)
	unlockFile(file)
	if err != nil {
		return errors.Join(err, file.Close())
	}

	l.file = file
	return nil
}

func readLayout(dir string) (l layout, err error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return l, err
	}

	for _, entry := range entries {
		suffix, isSegment := strings.CutPrefix(entry.Name(), logFile+".")
		if start, err := strconv.ParseUint(suffix, 10, 62); isSegment && err == nil {
			if info, err := entry.Info(); err == nil {
				l.segments = append(l.segments, segment{int64(start), int64(start) + info.Size()})
				l.base = max(l.base, int64(start)+info.Size())
			}
		}
	}

	slices.SortFunc(l.segments, func(a, b segment) int { return cmp.Compare(a.start, b.start) })
	text, _ := os.ReadFile(filepath.Join(dir, originFile)) // without it there is no hole
	if origin, err := strconv.ParseUint(string(text), 10, 62); err == nil && int64(origin) < l.base {
		l.base, l.hole = int64(origin), l.base-int64(origin)
	}

	return l, nil
}

// statFile also notices that a process has truncated the file, and its hole with it.
func (l *podLog) statFile() (fs.FileInfo, error) {
	info, err := l.file.Stat()
	if err == nil && info.Size() < l.hole {
		l.base, l.hole = l.base+l.hole, 0
		l.forgetOrigin()
	}
	return info, err
}

func (l *podLog) forgetOrigin() {
	_ = os.Remove(filepath.Join(l.dir, originFile)) // there may be none
}

// cutHead frees the bytes that follow the hole, without losing any that a process appends meanwhile.
func (l *podLog) cutHead(size int64) error {
	if l.hole == 0 {
		if collapseHead(l.file, size) == nil {
			l.base += size
			return nil
		}
		if err := atomicfile.Write(filepath.Join(l.dir, originFile), strconv.AppendInt(nil, l.base, 10)); err != nil {
			return err
		}
	}

	err := punchHead(l.file, l.hole+size)
	if err == nil {
		l.hole += size
	}

	return err
}

// HasFile reports whether anything has ever opened the log to write.
func (l *podLog) HasFile() bool {
	_, err := os.Stat(filepath.Join(l.dir, logFile))
	return err == nil
}

// Rotate is for a log that a process writes.
func (l *podLog) Rotate() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := l.loadFiles(os.O_CREATE); err != nil {
		return err
	}
	return l.rotateLocked(true)
}

// rotateLocked, if it marks, also notes the time of what has none.
func (l *podLog) rotateLocked(marks bool) error {
	info, err := l.statFile()
	if err != nil || info.Size()-l.hole <= l.logs.FileSize && (!marks || l.base+info.Size() == l.markedEnd) {
		return err
	}
	defer l.lockFiles()()
	return l.moveSurplus()
}

// moveSurplus adds a mark, and moves whole segments out of a file that has outgrown its size. If this process dies
// between the copy and the cut, the log has those bytes twice.
func (l *podLog) moveSurplus() error {
	limit, keep := l.logs.FileSize, l.logs.Files-1
	info, err := l.statFile()
	if err != nil {
		return err
	}

	l.markedEnd, _ = l.base+info.Size(), l.addMark(info)
	if info.Size()-l.hole <= limit {
		return nil
	}

	size, block, start := limit, blockSize(info), l.base+l.hole
	if block <= limit { // the kernel frees only whole blocks, and never the last byte
		size -= limit % block
	}

	count := (info.Size() - l.hole - 1) / size // many, if the node process was away
	var added []segment
	for i := max(count-int64(keep), 0); i < count && err == nil; i++ {
		added = append(added, segment{start + i*size, start + (i+1)*size})
		err = l.copySegment(added[len(added)-1])
	}

	if err == nil && (block > limit || l.cutHead(count*size) != nil) {
		err = l.moveRestToSegment(&added[len(added)-1])
	}

	if err != nil {
		l.removeSegments(added)
		return err
	}

	l.segments = append(l.segments, added...)
	surplus := max(len(l.segments)-keep, 0)
	l.removeSegments(l.segments[:surplus])
	l.segments = slices.Delete(l.segments, 0, surplus)
	return nil
}

func (l *podLog) removeSegments(segments []segment) {
	for _, s := range segments {
		_ = os.Remove(l.segmentPath(s)) // what stays goes with the pod's directory
	}
}

func (l *podLog) copySegment(s segment) error {
	temporary := filepath.Join(l.dir, logFile+".new")
	f, err := os.OpenFile(temporary, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}

	_, err = io.CopyN(f, io.NewSectionReader(l.file, s.start-l.base, s.end-s.start), s.end-s.start)
	if err = errors.Join(err, f.Close()); err != nil {
		return errors.Join(err, os.Remove(temporary))
	}

	return platform.Rename(temporary, l.segmentPath(s))
}

// moveRestToSegment empties the file where its beginning can neither be cut out nor become a hole. What a process
// writes between the last read and the truncation is lost.
func (l *podLog) moveRestToSegment(s *segment) error {
	f, err := os.OpenFile(l.segmentPath(*s), os.O_WRONLY|os.O_APPEND, 0)
	if err != nil {
		return err
	}
	defer f.Close()

	// The bound is for a process that writes faster than this copies.
	copied, err := io.Copy(f, io.NewSectionReader(l.file, s.end-l.base, 4*l.logs.FileSize))
	s.end += copied
	if err != nil {
		return err
	}

	if err := os.Truncate(l.file.Name(), 0); err != nil {
		// By name, since Windows does not truncate through a handle that appends.
		return err
	}

	l.base, l.hole = s.end, 0
	l.forgetOrigin()
	return nil
}

// isPlacementHere is false once the pod's directory is gone, or is that of another placement.
func (l *podLog) isPlacementHere() bool { return l.logs.Root.Holds(l.ref.key, l.ref.placement) }

// bounds returns the part of the stream that is kept.
func (l *podLog) bounds() (start, end int64, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()

	if l.file == nil && (!l.HasFile() || !l.isPlacementHere()) {
		return 0, 0, nil
	}

	if err := l.loadFiles(0); errors.Is(err, fs.ErrNotExist) {
		return 0, 0, nil
	} else if err != nil {
		return 0, 0, err
	}
	defer l.lockFiles()()

	info, err := l.statFile()
	if err != nil {
		return 0, 0, err
	}

	return l.start(), l.base + info.Size(), nil
}

// readFrom reads the first bytes that are kept at or after an offset, and returns them with their own offset. There are
// none at the end of the stream.
func (l *podLog) readFrom(offset int64, buffer []byte) (data []byte, at int64, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()

	if l.file == nil {
		return nil, offset, nil
	}
	defer l.lockFiles()()

	for _, s := range l.segments {
		at = max(offset, s.start)
		if at >= s.end {
			continue
		}

		f, err := os.Open(l.segmentPath(s))
		if errors.Is(err, fs.ErrNotExist) { // the pod has left the node
			continue
		} else if err != nil {
			return nil, at, err
		}

		data, err = readSome(f, buffer, at-s.start)
		f.Close()
		if len(data) > 0 || err != nil {
			return data, at, err
		}
	}

	at = max(offset, l.base+l.hole)
	data, err = readSome(l.file, buffer, at-l.base)
	return data, at, err
}

func readSome(f *os.File, buffer []byte, at int64) ([]byte, error) {
	n, err := f.ReadAt(buffer, at)
	if errors.Is(err, io.EOF) {
		err = nil
	}
	return buffer[:n], err
}

// findTail returns the offset of the last lines before end, or 0 if there are not that many. An unfinished line counts.
func (l *podLog) findTail(lines int, start, end int64, buffer []byte) (int64, error) {
	for end--; end > start; { // a newline in the last byte begins no line
		from := max(end-int64(len(buffer)), start)
		chunk := buffer[:0]
		for from+int64(len(chunk)) < end {
			next := from + int64(len(chunk))
			data, at, err := l.readFrom(next, buffer[len(chunk):end-from])
			if err != nil || at != next || len(data) == 0 { // it has been rotated away meanwhile
				return 0, err
			}
			chunk = chunk[:len(chunk)+len(data)]
		}

		for i := bytes.LastIndexByte(chunk, '\n'); i >= 0; i = bytes.LastIndexByte(chunk[:i], '\n') {
			lines--
			if lines == 0 {
				return from + int64(i) + 1, nil
			}
		}

		end = from
	}

	return 0, nil
}
