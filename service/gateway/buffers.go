package gateway

import (
	"sync"
	"sync/atomic"
)

// copyBuffer is the unit in which bodies and streams are copied.
type copyBuffer [32 << 10]byte

var copyBuffers = sync.Pool{New: func() any { return new(copyBuffer) }}

// largeBuffer takes a long response through in a quarter of the system calls.
type largeBuffer [128 << 10]byte

// maxLargeBuffers bounds what slow clients can hold. Quick ones hold a buffer only for a moment.
const maxLargeBuffers = 64

var (
	largeBuffers      = sync.Pool{New: func() any { return new(largeBuffer) }}
	largeBuffersInUse atomic.Int64
)

// borrowBuffer returns a buffer for a response of that length, which is -1 if it is unknown.
func borrowBuffer(length int64) []byte {
	if length > int64(len(copyBuffer{})) {
		if largeBuffersInUse.Add(1) <= maxLargeBuffers {
			return largeBuffers.Get().(*largeBuffer)[:]
		}
		largeBuffersInUse.Add(-1)
	}
	return copyBuffers.Get().(*copyBuffer)[:]
}

func returnBuffer(buffer []byte) {
	if len(buffer) == len(copyBuffer{}) {
		copyBuffers.Put((*copyBuffer)(buffer))
		return
	}
	largeBuffers.Put((*largeBuffer)(buffer))
	largeBuffersInUse.Add(-1)
}
