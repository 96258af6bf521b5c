//go:build unix

package podpipe

import (
	"errors"
	"io"
	"os"
	"sync"
	"syscall"
	"time"
)

const (
	patience    = time.Second // how long output is read after its process has ended
	largestPipe = 1 << 20     // bytes
)

var buffers = sync.Pool{New: func() any { return new([32 << 10]byte) }}

// Copy copies from src, which must not block, until its end, the time that Finish has set, or an error of dst. After
// that time Copy still adds what is waiting in src, so that a slow dst loses nothing. Copy holds no buffer while it
// waits, since a node has two calls for each container.
func Copy(dst io.Writer, src *os.File) { CopyLocking(dst, src, new(sync.Mutex)) }

// CopyLocking is Copy, and holds a lock from each read until dst has the bytes. So while another has the lock, each
// byte is either in src or in dst.
func CopyLocking(dst io.Writer, src *os.File, lock sync.Locker) {
	raw, err := src.SyscallConn()
	if err != nil {
		return
	}

	var copied int // by the last call of once; 0 or less ends the copy
	once := func(fd uintptr) (done bool) {
		lock.Lock()
		defer lock.Unlock()

		buffer := buffers.Get().(*[32 << 10]byte)
		defer buffers.Put(buffer)

		var err error
		copied, err = syscall.Read(int(fd), buffer[:])
		if copied <= 0 {
			return !errors.Is(err, syscall.EAGAIN)
		}

		if _, err := dst.Write(buffer[:copied]); err != nil {
			copied = 0
		}
		return true
	}

	for {
		err = raw.Read(once)
		if err != nil || copied <= 0 {
			break
		}
	}

	if !errors.Is(err, os.ErrDeadlineExceeded) {
		return
	}

	for rest := 0; rest < largestPipe; rest += copied {
		err := raw.Control(func(fd uintptr) { once(fd) })
		if err != nil || copied <= 0 {
			return
		}
	}
}

// Finish ends the copies from sources within a second. Call it when their process has ended.
func Finish(sources ...*os.File) { finishAt(time.Now().Add(patience), sources) }

// FinishNow ends the copies from sources after what is waiting in them.
func FinishNow(sources ...*os.File) { finishAt(time.Now(), sources) }

func finishAt(deadline time.Time, sources []*os.File) {
	for _, source := range sources {
		_ = source.SetReadDeadline(deadline) // the source may be closed already
	}
}
