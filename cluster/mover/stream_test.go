package mover

import (
	"io"
	"net"
	"testing"
	"testing/synctest"
)

// Whatever a worker sends before it falls silent, reading ends, and gives no more than was sent.
func FuzzFrames(f *testing.F) {
	f.Add([]byte("\x01\x00\x00\x00\x02ab\x02\x00\x00\x00\x00\x03\x00\x00\x00\x02{}"))
	f.Add([]byte("\x03\x00\x00\x00\x0e{\"failure\":{}}"))
	f.Add([]byte("\x01\xff\xff\xff\xff"))
	f.Add([]byte("\x01\x00\x00\x00\x02a"))

	f.Fuzz(func(t *testing.T, sent []byte) {
		synctest.Test(t, func(t *testing.T) {
			near, far := net.Pipe()
			go far.Write(sent)

			s := newStream(t.Context(), near)
			defer s.close()

			if data, _ := io.ReadAll(s); len(data) > len(sent) {
				t.Errorf("%d bytes were sent, and %d were read", len(sent), len(data))
			}
		})
	})
}
