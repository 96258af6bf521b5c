package filetree

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
)

const (
	chunkSize = 256 << 10 // what is compared and sent as a whole
	blockSize = 4 << 10   // the least that becomes a hole
)

var zeros [chunkSize]byte

func isZero(data []byte) bool { return bytes.Equal(data, zeros[:len(data)]) }

// readChunk fills data. A file that has shrunk meanwhile reads as zeros.
func readChunk(f *os.File, offset int64, data []byte) error {
	n, err := f.ReadAt(data, offset)
	clear(data[n:])
	if errors.Is(err, io.EOF) {
		return nil
	}
	return err
}

// contents is a regular file that a builder is writing. It has its final size.
type contents struct {
	builder *builder
	entry   entry
	file    *os.File
	reached int64 // the end of the last chunk
}

// advance notes that the next chunk is at offset, and that the file has only zeros since the last.
func (c *contents) advance(offset, length int64) error {
	if offset < c.reached || length < 0 || length > chunkSize || offset > c.entry.Size-length {
		return fmt.Errorf("%w: a chunk of %.200q is out of place", ErrDamaged, c.entry.Path)
	}

	err := c.clear(c.reached, offset)
	c.reached = offset + length
	return err
}

// clear makes a range read as zeros.
func (c *contents) clear(from, to int64) error {
	from = findData(c.file, from, to)
	if from >= to {
		return nil
	}

	err := punchHole(c.file, from, to-from)
	if !errors.Is(err, errors.ErrUnsupported) {
		return os.NewSyscallError("fallocate", err)
	}

	for ; from < to; from += chunkSize {
		if _, err := c.file.WriteAt(zeros[:min(to-from, chunkSize)], from); err != nil {
			return err
		}
	}

	return nil
}

// has reports whether the file has a chunk already.
func (c *contents) has(k *chunk) (bool, error) {
	if end := k.Offset + k.Length; findData(c.file, k.Offset, end) == end {
		return false, nil
	}

	data := c.builder.buffer[:k.Length]
	if err := readChunk(c.file, k.Offset, data); err != nil {
		return false, err
	}

	sum := sha256.Sum256(data)
	return bytes.Equal(sum[:], k.Sum), nil
}

// write leaves holes for the blocks that have only zeros.
func (c *contents) write(offset int64, data []byte) error {
	if err := c.builder.checkRoom(Usage{Bytes: int64(len(data))}); err != nil {
		return err
	}

	for len(data) > 0 {
		length, isHole := measureRun(data)

		var err error
		if isHole {
			err = c.clear(offset, offset+int64(length))
		} else {
			_, err = c.file.WriteAt(data[:length], offset)
		}

		if err != nil {
			return fmt.Errorf("writing %.200q: %w", c.entry.Path, err)
		}

		offset, data = offset+int64(length), data[length:]
	}

	return nil
}

// measureRun returns the length of the first blocks that are all holes, or all are not.
func measureRun(data []byte) (length int, isHole bool) {
	blockAt := func(i int) []byte { return data[i:min(i+blockSize, len(data))] }

	isHole = isZero(blockAt(0))
	for length < len(data) && isZero(blockAt(length)) == isHole {
		length += len(blockAt(length))
	}

	return length, isHole
}

// finish gives the file its attributes, and closes it.
func (c *contents) finish() error {
	defer c.file.Close()

	if err := c.setAttributes(); err != nil {
		return fmt.Errorf("completing %.200q: %w", c.entry.Path, err)
	}

	return c.file.Close()
}

func (c *contents) setAttributes() error {
	if err := c.advance(c.entry.Size, 0); err != nil {
		return err
	}
	if err := setOwnerAndXattrs(c.file, c.entry); err != nil {
		return err
	}
	if err := c.file.Chmod(c.entry.Mode); err != nil {
		return err
	}

	return c.builder.setTime(c.entry.Path, c.entry.Seconds, c.entry.Nanos)
}
