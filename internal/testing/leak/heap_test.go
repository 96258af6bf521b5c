package leak_test

import (
	"runtime"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/leak"
)

func TestHeapBytesWaitsForSlowCleanups(t *testing.T) {
	const size = 1 << 20
	before := leak.HeapBytes()

	for range 20 {
		runtime.AddCleanup(new([64]byte), func([]byte) { time.Sleep(5 * time.Millisecond) }, make([]byte, size))
	}
	kept := make([]byte, size)

	if grown := leak.HeapBytes() - before; grown < size/2 || grown > 2*size {
		t.Errorf("the heap has grown by %d bytes; want about %d", grown, size)
	}
	runtime.KeepAlive(kept)
}
