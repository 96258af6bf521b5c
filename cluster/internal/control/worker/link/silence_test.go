package link

import (
	"bytes"
	"io"
	"net"
	"strconv"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

func pingingConfig(silences *atomic.Int32) Config {
	return Config{Dialer: true, Idle: time.Hour, Pings: &Pings{
		After:   func() time.Duration { return time.Second },
		Timeout: time.Second / 2,
		Silent:  func() { silences.Add(1) },
	}}
}

func TestPingsKeepAnIdleLinkFromBeingSilent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var silences atomic.Int32
		c, _ := serveEcho(t)
		go New(c, pingingConfig(&silences)).Run(t.Context())

		time.Sleep(time.Minute)
		if silences.Load() != 0 {
			t.Errorf("%d silences", silences.Load())
		}
	})
}

func TestSilenceEndsWithAnyFrame(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var silences atomic.Int32
		near, far := net.Pipe()
		l := New(near, pingingConfig(&silences))
		go l.Run(t.Context())
		go io.Copy(io.Discard, far)

		time.Sleep(1400 * time.Millisecond)
		if l.IsSilent() {
			t.Error("the link is silent before the ping has timed out")
		}

		time.Sleep(time.Minute)
		if !l.IsSilent() || silences.Load() != 1 {
			t.Errorf("IsSilent is %v, after %d silences", l.IsSilent(), silences.Load())
		}

		far.Write(encodeFrame(frameBusy, pingID, "")) // as a worker of v0.5.0 responds
		synctest.Wait()
		if l.IsSilent() {
			t.Error("the link stays silent")
		}
	})
}

func TestNoticesDoNotQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		near, far := net.Pipe()
		l := New(near, Config{Idle: time.Hour})
		go l.Run(t.Context())

		for i := range 100 {
			l.Notify([]byte(strconv.Itoa(i)))
			synctest.Wait()
		}

		notices := make(chan []byte, 100)
		go New(far, Config{Dialer: true, Idle: time.Hour, Notified: func(n []byte) { notices <- n }}).Run(t.Context())
		synctest.Wait()

		if first, last := <-notices, <-notices; !bytes.Equal(last, []byte("99")) {
			t.Errorf("the notices are %s and %s", first, last)
		}
	})
}
