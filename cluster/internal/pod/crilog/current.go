package crilog

import (
	"bytes"
	"os"
	"time"
)

// checkInterval is how often a writer that has output looks whether its file is still there, and repeats what has
// failed.
const checkInterval = time.Second

// currentFile is the file that a run writes. It takes whole records, and reports no failure: nobody could act on one.
type currentFile struct {
	Target
	file      *os.File // nil while it cannot be opened
	size      int64
	checked   time.Time
	mayRotate bool

	torn  bool          // the file ends within a record
	begun [Streams]bool // the stream's last record in the file is partial
	lost  bool          // records were dropped after the last one in the file
}

// check opens the file if it is not open, or if somebody has removed it to make room.
func (f *currentFile) check(now time.Time) {
	if now.Sub(f.checked) < checkInterval {
		return
	}

	f.checked = now
	if f.file != nil && isFileAt(f.file, f.current()) {
		f.size = sizeOf(f.current()) // somebody may have truncated it
		f.mayRotate = true
		return
	}

	f.open()
}

func (f *currentFile) open() {
	f.close()
	f.size, f.mayRotate = 0, false
	f.removeSurplus()

	if f.Owner != (Owner{}) {
		_ = f.makePublishedDir() // then the file is not opened
	}

	// A pod that mounts the directory could put a link there, which a Root does not follow outside.
	dir, err := os.OpenRoot(f.Dir)
	if err != nil {
		return
	}
	defer dir.Close()

	f.file, err = dir.OpenFile(fileName{run: f.Run}.String(), os.O_RDWR|os.O_APPEND|os.O_CREATE, fileMode)
	if err != nil {
		return
	}

	// A crash of the machine may have left half of a record.
	var last [1]byte
	f.size, f.mayRotate = sizeOf(f.current()), true
	_, err = f.file.ReadAt(last[:], f.size-1)
	f.torn = err == nil && last[0] != '\n'
}

func (f *currentFile) close() {
	if f.file != nil {
		f.file.Close()
		f.file = nil
	}
}

func (f *currentFile) rotate(now time.Time) {
	if f.renameCurrent(now) != nil {
		f.mayRotate = false
		return
	}
	f.open()
}

// append writes records. stamp is their time.
func (f *currentFile) append(records, stamp []byte) {
	if repair := f.repair(stamp); len(repair) > 0 && !f.write(repair) {
		return
	}
	f.lost = !f.write(records)
}

// repair returns what keeps later records apart from the damage of a crash or of a full disk.
func (f *currentFile) repair(stamp []byte) (b []byte) {
	if f.torn {
		b = append(b, '\n')
	}

	for stream := range Streams {
		if f.lost && f.begun[stream] { // the end of its line may be among the lost
			b = append(appendHeader(b, stamp, stream, false), '\n')
		}
	}

	return b
}

// write reports whether the file has taken all lines. It takes back the part of a line that a full disk has left. Whole
// lines stay, since a reader may have seen them.
func (f *currentFile) write(lines []byte) bool {
	if f.file == nil {
		return false
	}

	written, err := f.file.Write(lines)
	whole := bytes.LastIndexByte(lines[:written], '\n') + 1
	f.size += int64(whole)
	f.noteBegunLines(lines[:whole])
	if whole > 0 {
		f.torn = false
	}

	if written > whole {
		info, err := f.file.Stat()
		if err != nil || f.file.Truncate(info.Size()-int64(written-whole)) != nil {
			f.torn = true
		}
	}

	return err == nil
}

func (f *currentFile) noteBegunLines(lines []byte) {
	const streamLetter, tag = len(TimeFormat + " std"), headerBytes - 2
	for line := range bytes.Lines(lines) {
		if len(line) <= headerBytes { // it ends a torn record
			continue
		}

		stream := Stdout
		if line[streamLetter] == 'e' {
			stream = Stderr
		}
		f.begun[stream] = line[tag] == 'P'
	}
}
