package gateway

import (
	"io"
	"os"
	"time"
)

// http2ResponseBody adds reads with a deadline to the transport's body, and counts as a user of its pool until it is
// closed.
type http2ResponseBody struct {
	source io.ReadCloser
	pool   *http2Pool // nil once it is closed

	reading chan struct{} // closed when the read beside the request has set the fields below; nil: none runs
	buffer  *copyBuffer
	rest    []byte // in buffer
	err     error
}

func (b *http2ResponseBody) Read(p []byte) (int, error) {
	b.awaitRead()
	if len(b.rest) > 0 {
		n := copy(p, b.rest)
		b.rest = b.rest[n:]
		return n, nil
	}

	if b.err != nil {
		return 0, b.err
	}

	return b.source.Read(p)
}

func (b *http2ResponseBody) readBefore(p []byte, deadline time.Time) (int, error) {
	if b.reading == nil && len(b.rest) == 0 && b.err == nil {
		if b.buffer == nil {
			b.buffer = copyBuffers.Get().(*copyBuffer)
		}

		done := make(chan struct{})
		b.reading = done
		go func() {
			defer close(done)
			n, err := b.source.Read(b.buffer[:])
			b.rest, b.err = b.buffer[:n], err
		}()
	}

	if b.reading != nil {
		timer := time.NewTimer(time.Until(deadline))
		defer timer.Stop()
		select {
		case <-b.reading:
		case <-timer.C:
			return 0, os.ErrDeadlineExceeded
		}
	}

	return b.Read(p)
}

func (b *http2ResponseBody) awaitRead() {
	if b.reading != nil {
		<-b.reading
		b.reading = nil
	}
}

func (b *http2ResponseBody) Close() error {
	if b.pool == nil {
		return nil
	}

	err := b.source.Close() // it ends a read
	b.awaitRead()
	if b.buffer != nil {
		copyBuffers.Put(b.buffer)
	}

	b.pool.release()
	b.pool, b.buffer, b.rest = nil, nil, nil
	return err
}
