package gateway_test

import (
	"fmt"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/service/gateway"
)

// sizeRecorder fails for writes of one byte.
type sizeRecorder chan int

func (r sizeRecorder) Write(p []byte) (int, error) {
	r <- len(p)
	if len(p) == 1 {
		return 0, io.ErrShortWrite
	}
	return len(p), nil
}

func TestLogBufferWritesWholeLinesBySizeAndByTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		sizes := make(sizeRecorder, 10)
		buffer, start := gateway.NewLogBuffer(sizes), time.Now()
		for range 70 {
			fmt.Fprintln(buffer, strings.Repeat("x", 999))
		}

		expect(t, "by size", fmt.Sprint(<-sizes, time.Since(start)), "66000 0s")
		expect(t, "by time", fmt.Sprint(<-sizes, time.Since(start)), "4000 100ms")
		fmt.Fprintln(buffer)
		expect(t, "the writer's error", buffer.Flush(), io.ErrShortWrite)
		expect(t, "the next Flush", buffer.Flush(), nil)
	})
}
