package link

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"os"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// echoConfig echoes calls and streams. Those that say "stall" get no answer, and are not read.
var echoConfig = Config{
	Idle: time.Hour, MaxCalls: 2, MaxStreams: 2,
	Answer: func(ctx context.Context, request []byte) []byte {
		if string(request) == "stall" {
			<-ctx.Done()
		}
		return request
	},
	Accept: func(ctx context.Context, name string, s net.Conn) {
		if name == "stall" {
			<-ctx.Done()
		}
		io.Copy(s, s)
	},
}

func serveEcho(t *testing.T) (net.Conn, <-chan error) {
	near, far := net.Pipe()
	ended := make(chan error, 1)
	go func() { ended <- New(far, echoConfig).Run(t.Context()) }()
	return near, ended
}

func TestAStalledStreamHoldsUpNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, _ := serveEcho(t)
		l := New(c, Config{Dialer: true, Idle: time.Minute})
		go l.Run(t.Context())
		stalled, echo, sent := l.Open("stall"), l.Open("echo"), bytes.Repeat([]byte("0123456"), window)
		stalled.SetWriteDeadline(time.Now().Add(time.Second))
		if n, err := stalled.Write(sent); n != window || !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("%d bytes are on their way: %v", n, err)
		}

		go echo.Write(sent)
		if got, err := io.ReadAll(io.LimitReader(echo, int64(len(sent)))); !bytes.Equal(got, sent) {
			t.Errorf("%d of %d bytes have come back: %v", len(got), len(sent), err)
		}
		if _, err := l.Open("third").Read(make([]byte, 1)); !errors.Is(err, io.EOF) {
			t.Errorf("a stream beyond the limit: %v", err)
		}

		for _, want := range []error{nil, ErrBusy} {
			go l.Call(t.Context(), []byte("stall"))
			synctest.Wait()
			if _, err := l.Call(t.Context(), []byte("hello")); !errors.Is(err, want) {
				t.Errorf("a call: %v, want %v", err, want)
			}
		}

		if _, err := echo.Read(make([]byte, 1)); !errors.Is(err, ErrBroken) {
			t.Errorf("after a silence: %v", err)
		}
	})
}

func encodeFrame(kind byte, id uint32, body string) []byte {
	l := New(nil, Config{})
	l.queueFrame(kind, id, []byte(body))
	return l.out
}

func TestWhatTheOtherEndCanPinIsBounded(t *testing.T) {
	large := strings.Repeat("x", MaxCall)
	for name, frame := range map[string][]byte{
		"too large":                 encodeFrame(frameCall, 1, large+"x"),
		"beyond the window":         encodeFrame(frameData, 3, large),
		"replies that are not read": encodeFrame(frameCall, 1, large),
		"the other end's ID":        encodeFrame(frameOpen, 2, ""),
	} {
		synctest.Test(t, func(t *testing.T) {
			c, ended := serveEcho(t)
			_, err := c.Write(encodeFrame(frameOpen, 3, "stall"))
			for i := 0; err == nil && i < 2*maxUnsent/MaxCall; i++ {
				_, err = c.Write(frame)
				synctest.Wait()
			}
			if why := <-ended; err == nil {
				t.Errorf("%s: it takes all, until %v", name, why)
			}
		})
	}
}

func FuzzFrames(f *testing.F) {
	f.Add(slices.Concat(encodeFrame(frameOpen, 1, "echo"), encodeFrame(frameData, 1, "abc"),
		encodeFrame(frameCredit, 1, "\xff\x01"), encodeFrame(frameClose, 1, "")))
	f.Add(slices.Concat(encodeFrame(frameCall, 1, "stall"), encodeFrame(frameCall, 1, "x"),
		encodeFrame(frameReply, 2, "x"), encodeFrame(frameBusy, 2, "")))

	f.Fuzz(func(t *testing.T, frames []byte) {
		synctest.Test(t, func(t *testing.T) { // which fails if a goroutine is left
			c, ended := serveEcho(t)
			go io.Copy(io.Discard, c)
			c.Write(frames)
			if err := <-ended; !errors.Is(err, ErrBroken) || strings.Contains(err.Error(), "panic") {
				t.Error(err)
			}
		})
	})
}
