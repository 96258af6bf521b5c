package disk

import (
	"bytes"
	"slices"
)

// contents is the data of a file. Zeros at its end take no memory: the log preallocates megabytes of them on every
// start, and copying those would be much of what a test costs.
type contents struct {
	head []byte // followed by zeros up to size
	size int64
}

// zeros is never written to.
var zeros [256 << 10]byte

func isAllZeros(p []byte) bool {
	for piece := range slices.Chunk(p, len(zeros)) {
		if !bytes.Equal(piece, zeros[:len(piece)]) {
			return false
		}
	}
	return true
}

// readOnlyCopy returns a copy of p that may share memory with other copies.
func readOnlyCopy(p []byte) []byte {
	if 0 < len(p) && len(p) <= len(zeros) && isAllZeros(p) {
		return zeros[:len(p)]
	}
	return slices.Clone(p)
}

func (c *contents) clone() contents { return contents{slices.Clone(c.head), c.size} }

// readRange copies the data at off to p, up to the end of the file, and returns the number of bytes.
func (c *contents) readRange(p []byte, off int64) int {
	p = p[:min(int64(len(p)), max(0, c.size-off))]
	n := copy(p, c.head[min(off, int64(len(c.head))):])
	clear(p[n:])
	return len(p)
}

// writeRange writes p, which is not empty, at off, and extends the file as needed.
func (c *contents) writeRange(p []byte, off int64) {
	end := off + int64(len(p))
	c.size = max(c.size, end)
	if missing := end - int64(len(c.head)); missing > 0 && !isAllZeros(p[max(0, int64(len(p))-missing):]) {
		if end > int64(cap(c.head)) { // append grows a large slice by a quarter, and would copy a log again and again
			c.head = append(make([]byte, 0, max(end, 2*int64(len(c.head)))), c.head...)
		}
		clear(c.head[len(c.head):end])
		c.head = c.head[:end]
	}

	copy(c.head[min(off, int64(len(c.head))):], p)
}

// truncateTo cuts the file, or extends it with zeros.
func (c *contents) truncateTo(size int64) {
	c.head, c.size = c.head[:min(size, int64(len(c.head)))], size
}
