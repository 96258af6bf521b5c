package crilog

import (
	"bytes"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
)

// Reader reads the records of a container, as far as [Reader.Refresh] has found them. It holds the files open, so no
// rotation or removal disturbs it, and takes no lock. It skips whatever is no record. Only Dir is required.
//
// A position counts the bytes of the files. Positions hold until the next Refresh.
type Reader struct {
	Dir string
	// Wants chooses runs. Default: all.
	Wants func(run int) bool
	// IsValid is asked after files were opened, and says whether Dir is still that container's. Default: it is.
	IsValid func() bool

	parts       []part
	lastRotated fileName // the newest such name that a part has had

	index    int   // in parts
	offset   int64 // in that part, of unread
	unread   []byte
	buffer   []byte
	skipping bool // offset lies within a line
	parser   parser
	peeked   int // the size of the record at offset, once it is known
	record   Record
}

// part is an open file.
type part struct {
	*os.File
	name     fileName // when it was last seen
	size     int64
	afterGap bool // files before it were removed unread
}

// Close may be called any number of times.
func (r *Reader) Close() {
	closeParts(r.parts)
	r.parts = nil
	r.moveTo(0, 0)
}

func closeParts(parts []part) {
	for _, p := range parts {
		p.Close()
	}
}

// Refresh finds what was written since the last call, and lets go of the files that have been read.
func (r *Reader) Refresh() error {
	closeParts(r.parts[:r.index])
	r.parts, r.index = slices.Delete(r.parts, 0, r.index), 0

	names, err := r.listWanted()
	if err != nil {
		return err
	}

	if len(names) > 0 && !r.endsWith(names[len(names)-1]) {
		if err := r.addParts(names[len(names)-1].run); err != nil {
			return err
		}
	}

	// Only now, so that each file that has a successor has its final size.
	for i := range r.parts {
		info, err := r.parts[i].Stat()
		if err != nil {
			return err
		}
		r.parts[i].size = info.Size()
	}

	if len(r.parts) > 0 && r.parts[0].size < r.offset { // somebody has truncated it
		r.moveTo(0, 0)
	}

	return nil
}

func (r *Reader) listWanted() ([]fileName, error) {
	names, err := listFiles(r.Dir)
	return slices.DeleteFunc(names, func(n fileName) bool { return r.Wants != nil && !r.Wants(n.run) }), err
}

// listWritten leaves out an empty file with a rotated name, which is about to become the current one: see
// renameAndReplace.
func (r *Reader) listWritten() ([]fileName, error) {
	names, err := r.listWanted()
	isSuccessor := func(n fileName) bool { return n.isRotated() && sizeOf(filepath.Join(r.Dir, n.String())) == 0 }
	return slices.DeleteFunc(names, isSuccessor), err
}

func (r *Reader) endsWith(name fileName) bool {
	return len(r.parts) > 0 && isFileAt(r.parts[len(r.parts)-1].File, filepath.Join(r.Dir, name.String()))
}

// isBehind matters when the reader's last file was removed, and older ones were not.
func (r *Reader) isBehind(name fileName) bool {
	if len(r.parts) == 0 {
		return false
	}
	last := r.parts[len(r.parts)-1].name
	return name.run < last.run || name.isRotated() && name.run == r.lastRotated.run &&
		!name.rotated.After(r.lastRotated.rotated)
}

// addParts opens the files that follow those of the reader.
func (r *Reader) addParts(lastRun int) error {
	added, reachesOwn, err := r.openBackwards(lastRun)
	if err != nil || r.IsValid != nil && !r.IsValid() {
		closeParts(added)
		return err
	}

	slices.Reverse(added)
	if len(added) > 0 && len(r.parts) > 0 && !reachesOwn {
		added[0].afterGap = true
	}

	r.parts = append(r.parts, added...)
	for _, p := range r.parts {
		if p.name.isRotated() {
			r.lastRotated = p.name
		}
	}

	return nil
}

// openBackwards opens files from the newest on, until it reaches the last that the reader has.
func (r *Reader) openBackwards(lastRun int) (opened []part, reachesOwn bool, _ error) {
	opened, names, err := r.openCurrent(lastRun)
	if err != nil {
		return opened, false, err
	}

	for _, name := range slices.Backward(names) {
		if name.run > lastRun || name == (fileName{run: lastRun}) {
			continue
		}
		if r.endsWith(name) {
			r.parts[len(r.parts)-1].name = name
			return opened, true, nil
		}
		if r.isBehind(name) {
			break
		}

		p, err := r.openPart(name)
		if err != nil {
			return opened, false, err
		}
		if p.File != nil {
			opened = append(opened, p)
		}
	}

	return opened, false, nil
}

// openCurrent opens the only file that can change its name, and lists the others. The file counts only if it has kept
// its name meanwhile, since the list might otherwise have its successor. A new list then has the file's new name.
func (r *Reader) openCurrent(run int) (opened []part, names []fileName, _ error) {
	current, err := r.openPart(fileName{run: run})
	if err != nil {
		return nil, nil, err
	}

	names, err = r.listWritten()
	if current.File == nil {
		return nil, names, err
	}
	if isFileAt(current.File, current.Name()) {
		return []part{current}, names, err
	}

	current.Close()
	names, err = r.listWritten()
	return nil, names, err
}

// openPart returns no file and no error for one that is gone.
func (r *Reader) openPart(name fileName) (part, error) {
	path := filepath.Join(r.Dir, name.String())
	if info, err := os.Lstat(path); err != nil || !info.Mode().IsRegular() {
		return part{}, ignoreMissing(err)
	}

	file, err := os.Open(path)
	return part{File: file, name: name}, ignoreMissing(err)
}

// Size returns the position of the end.
func (r *Reader) Size() (size int64) {
	for _, p := range r.parts {
		size += p.size
	}
	return size
}

// SeekRecord goes to the first record that begins at or after a position.
func (r *Reader) SeekRecord(position int64) {
	index := 0
	for ; index < len(r.parts)-1 && position >= r.parts[index].size; index++ {
		position -= r.parts[index].size
	}

	r.moveTo(index, max(position-1, 0))
	r.skipping = position > 0
}

func (r *Reader) moveTo(index int, offset int64) {
	r.index, r.offset = index, offset
	r.unread, r.skipping, r.peeked = nil, false, 0
}

// Run returns the number of the run that has written the record of Peek.
func (r *Reader) Run() int { return r.parts[r.index].name.run }

// FollowsGap reports whether records before that of Peek were removed before the reader came to them.
func (r *Reader) FollowsGap() bool { return r.offset == 0 && r.parts[r.index].afterGap }

// Peek returns the next record, or nil at the end. The record holds until the reader moves.
func (r *Reader) Peek() (*Record, error) {
	for r.peeked == 0 {
		line, err := r.peekLine()
		if line == nil {
			return nil, err
		}

		record, valid := r.parser.parse(line)
		if valid && !r.skipping {
			r.record, r.peeked = record, len(line)
		} else {
			r.discard(len(line))
			r.skipping = false
		}
	}

	return &r.record, nil
}

// Advance goes past the record of Peek.
func (r *Reader) Advance() {
	r.discard(r.peeked)
	r.peeked = 0
}

func (r *Reader) discard(size int) {
	r.unread = r.unread[size:]
	r.offset += int64(size)
}

// peekLine returns the bytes up to the next newline, or nil at the end.
func (r *Reader) peekLine() ([]byte, error) {
	for fresh := false; len(r.parts) > 0; fresh = true {
		if end := bytes.IndexByte(r.unread, '\n'); end >= 0 {
			return r.unread[:end+1], nil
		}

		switch {
		case !fresh: // it is read again from its beginning, since the writer may have taken back a torn record
		case len(r.unread) == len(r.buffer): // it is too long for a record
			r.discard(len(r.unread))
			r.skipping = true
		case r.index < len(r.parts)-1:
			r.moveTo(r.index+1, 0)
		default:
			r.unread = nil
			return nil, nil
		}

		if err := r.fill(); err != nil {
			return nil, err
		}
	}

	return nil, nil
}

func (r *Reader) fill() error {
	if r.buffer == nil {
		r.buffer = make([]byte, 64<<10)
	}

	p := r.parts[r.index]
	size := min(int64(len(r.buffer)), max(p.size-r.offset, 0))
	n, err := p.ReadAt(r.buffer[:size], r.offset)
	r.unread = r.buffer[:n]
	if errors.Is(err, io.EOF) {
		return nil
	}

	return err
}
