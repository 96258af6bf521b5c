package keeper

import (
	"errors"
	"maps"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/podpipe"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/crilog"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/podlog"
	"golang.org/x/sys/unix"
)

// Log is where the output of a container goes. The zero value drops it.
type Log struct {
	Records crilog.Target // needs FeatureRecords

	// Without Records, the bytes of both streams go to File as they come. So it is for an Agent that is not a node's.
	// stored: v0.3.0. A container that a node of that release has started has a File and a Rotation.
	File     *os.File
	Rotation podlog.Rotation // if it is zero, the keeper does not rotate File
}

// streams are the input and output of a container.
type streams struct {
	copying   sync.WaitGroup
	inTransit sync.Locker // see server.output

	mu        sync.Mutex // held across writes, none of which waits for a reader
	input     files      // fileStdin or fileTerminal
	sources   files
	records   *crilog.Writer // if it is nil, log has a File
	log       Log
	checked   time.Time // when the log was last rotated, or found small enough
	unchecked int64     // bytes since then
	attached  []*files
	closed    bool
}

// copyFrom takes a source, which those who attach get under that name.
func (s *streams) copyFrom(name string, source *os.File) {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.sources[name] = source
	s.copying.Go(func() { podpipe.CopyLocking(streamWriter{s, name}, source, s.inTransit) })
}

type streamWriter struct {
	*streams
	name string
}

// Write drops what a full disk or a slow reader does not take, since the container must not wait for either.
func (w streamWriter) Write(p []byte) (int, error) {
	w.mu.Lock()
	defer w.mu.Unlock()

	switch {
	case w.records == nil:
		w.appendToLog(p)
	case w.name == fileStderr:
		w.records.Write(crilog.Stderr, p)
	default:
		w.records.Write(crilog.Stdout, p)
	}

	for _, pipes := range w.attached {
		if pipe := (*pipes)[w.name]; pipe != nil {
			_, _ = unix.Write(descriptor(pipe), p)
		}
	}

	return len(p), nil
}

// appendToLog lets the file outgrow its size by about an eighth.
func (s *streams) appendToLog(p []byte) {
	r := s.log.Rotation
	if r.FileSize > 0 && (s.unchecked > r.FileSize/8 || time.Since(s.checked) >= podlog.MarkInterval) {
		// The node's lock is soon free again. Any other failure, as on a full disk, may have cost the copy of a file.
		if !errors.Is(r.Try(), unix.EWOULDBLOCK) {
			s.checked, s.unchecked = time.Now(), 0
		}
	}
	n, _ := s.log.File.Write(p)
	s.unchecked += int64(n)
}

// setLog takes the file, if there is one. A zero log changes nothing.
func (s *streams) setLog(log Log) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if s.closed || log.File == nil && log.Records == (crilog.Target{}) || log == s.log {
		log.File.Close()
		return
	}

	s.closeLog()
	s.log = log
	if log.Records != (crilog.Target{}) {
		s.records = crilog.NewWriter(log.Records)
	}
}

// flushLog writes the beginnings of lines that wait for their ends.
func (s *streams) flushLog() {
	s.mu.Lock()
	defer s.mu.Unlock()

	if s.records != nil {
		s.records.Close()
		s.records = crilog.NewWriter(s.log.Records)
	}
}

func (s *streams) closeLog() {
	s.records.Close()
	s.log.File.Close()
	s.records, s.log = nil, Log{}
}

func (s *streams) setInput(name string, f *os.File) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.input = files{name: f}
}

// attach copies the output to pipes, which do not block, until detach. It calls offer with the input, which is open
// meanwhile.
func (s *streams) attach(pipes files, offer func(input files)) (detach func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.attached = append(s.attached, &pipes)
	offer(s.input)
	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.attached = slices.DeleteFunc(s.attached, func(other *files) bool { return other == &pipes })
	}
}

// close returns when the log has all. No source is added after its call.
func (s *streams) close() {
	podpipe.Finish(slices.Collect(maps.Values(s.sources))...)
	s.copying.Wait()

	s.mu.Lock()
	defer s.mu.Unlock()

	s.sources.close()
	s.input.close()
	s.closeLog()
	s.input, s.closed = nil, true
}
