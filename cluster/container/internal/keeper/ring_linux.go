package keeper

import (
	"encoding/binary"
	"errors"
	"io"
	"os"
)

const (
	ringHeaderSize = 4 * 8
	maxRingSize    = 1 << 30
	maxRingRead    = 64 << 10
)

// ring is a file with the latest output of a command. The file has a header, then one bit for each place, which is set
// for standard error, and then the places, of one byte each. So its size does not depend on how the command writes.
//
// A ring holds no descriptor, since a node may keep tens of thousands. It is not safe for concurrent use.
type ring struct {
	path string
	ringHeader
}

// ringHeader is stored in little endian. All but Size are offsets in the output.
type ringHeader struct {
	Size             int64 // the number of places
	Origin           int64 // of a byte that went to the first place
	Dropped, Written int64 // the file has what lies between
}

func (h ringHeader) isValid() bool {
	isOrdered := 0 <= h.Origin && h.Origin <= h.Dropped && h.Dropped <= h.Written
	return isOrdered && 0 < h.Size && h.Size <= maxRingSize && h.Written-h.Dropped <= h.Size
}

func (h ringHeader) encode() []byte {
	data, _ := binary.Append(nil, binary.LittleEndian, h) // its size is fixed
	return data
}

func (h ringHeader) placeOf(offset int64) int64 { return (offset - h.Origin) % h.Size }

// positionOf returns where a place is in the file.
func (h ringHeader) positionOf(place int64) int64 { return ringHeaderSize + (h.Size+7)/8 + place }

func createRing(path string, size int64) (ring, error) {
	r := ring{path, ringHeader{Size: size}}
	if !r.isValid() {
		return ring{}, errors.New("the limit of the output is out of range")
	}

	return r, os.WriteFile(path, r.encode(), 0o600)
}

// loadRing returns a ring for reading. It takes a missing or damaged file for one without output.
func loadRing(path string) ring {
	f, err := os.Open(path)
	if err != nil {
		return ring{}
	}
	defer f.Close()

	r := ring{path: path}
	if err := binary.Read(f, binary.LittleEndian, &r.ringHeader); err != nil || !r.isValid() {
		return ring{}
	}

	return r
}

// write counts all of p. What the disk does not take is dropped, with all before it.
func (r *ring) write(kind frameKind, p []byte) {
	end := r.Written + int64(len(p))
	f, _ := os.OpenFile(r.path, os.O_RDWR, 0) // then each use of f fails
	defer f.Close()

	for r.Written < end {
		place := r.placeOf(r.Written)
		part := p[:min(int64(len(p)), r.Size-place)]

		switch err := r.store(f, kind, part, place); {
		case err == nil:
			r.Written += int64(len(part))
			p = p[len(part):]
		case place > 0: // a full disk still takes writes to the blocks that the file has
			r.dropUpTo(r.Written)
		default:
			r.dropUpTo(end)
		}

		_, _ = f.WriteAt(r.encode(), 0) // only the next keeper reads it
	}
}

func (r *ring) dropUpTo(offset int64) { r.Origin, r.Dropped, r.Written = offset, offset, offset }

// store gives up the bytes that it overwrites first, so that the header is true whenever the keeper dies.
func (r *ring) store(f *os.File, kind frameKind, p []byte, place int64) error {
	if oldest := r.Written + int64(len(p)) - r.Size; oldest > r.Dropped {
		r.Dropped = oldest
		if _, err := f.WriteAt(r.encode(), 0); err != nil {
			return err
		}
	}

	if _, err := f.WriteAt(p, r.positionOf(place)); err != nil {
		return err
	}

	bits, err := readStreamBits(f, place, len(p))
	if err != nil {
		return err
	}

	first := int(place % 8)
	bits.fill(kind, first, first+len(p))
	_, err = f.WriteAt(bits, ringHeaderSize+place/8)
	return err
}

// read returns the first count bytes between two offsets, as frames. It needs Dropped <= from < to <= Written.
func (r *ring) read(from, to int64) (frames []byte, count int64, err error) {
	f, err := os.Open(r.path)
	if err != nil {
		return nil, 0, err
	}
	defer f.Close()

	place := r.placeOf(from)
	count = min(to-from, r.Size-place, maxRingRead)
	data := make([]byte, count)
	if _, err := f.ReadAt(data, r.positionOf(place)); err != nil {
		return nil, 0, err
	}

	bits, err := readStreamBits(f, place, len(data))
	if err != nil {
		return nil, 0, err
	}

	for bit := int(place % 8); len(data) > 0; {
		length := bits.runLength(bit, bit+len(data))
		frames = appendFrame(frames, bits.at(bit), data[:length])
		data = data[length:]
		bit += length
	}

	return frames, count, nil
}

// streamBits has frameStdout or frameStderr in each bit, the lowest first.
type streamBits []byte

// readStreamBits returns the whole bytes that have the bits of some places.
func readStreamBits(f io.ReaderAt, place int64, count int) (streamBits, error) {
	bits := make(streamBits, (int(place%8)+count+7)/8)
	_, err := f.ReadAt(bits, ringHeaderSize+place/8)
	return bits, err
}

func (b streamBits) at(i int) frameKind { return frameKind(b[i/8] >> (i % 8) & 1) }

func (b streamBits) fill(kind frameKind, from, to int) {
	for from < to {
		count := min(8-from%8, to-from)
		mask := byte(0xff) >> (8 - count) << (from % 8)
		b[from/8] &^= mask
		b[from/8] |= mask * byte(kind)
		from += count
	}
}

// runLength returns how many bits of a range equal its first, up to one that differs.
func (b streamBits) runLength(from, to int) int {
	kind, end := b.at(from), from
	for end < to && b.at(end) == kind {
		if b[end/8] == 0xff*byte(kind) {
			end += 8 - end%8
		} else {
			end++
		}
	}

	return min(end, to) - from
}
