package fsm

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/leak"
)

func TestMain(m *testing.M) { leak.Main(m) }

// slow is a writer that delays each write and eventually fails.
type slow struct {
	each time.Duration
	left int
}

var errFull = errors.New("full")

func (s *slow) Write(b []byte) (int, error) {
	timer := time.NewTimer(s.each)
	defer timer.Stop()
	<-timer.C
	s.left--
	if s.left < 0 {
		return 0, errFull
	}
	return len(b), nil
}

// TestThrottledWriter checks that each pause is as long as the work before it, up to the limit.
func TestThrottledWriter(t *testing.T) {
	for _, c := range []struct{ each, want time.Duration }{
		{2 * time.Millisecond, 128 * time.Millisecond},
		{0, 0},
		{time.Second, 32*time.Second + 200*time.Millisecond},
	} {
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			p := &throttledWriter{to: &slow{c.each, 32}, began: began}
			for range 32 {
				if n, err := p.Write(make([]byte, 64<<10)); n != 64<<10 || err != nil {
					t.Fatal(n, err)
				}
			}

			if took := time.Since(began); took < c.want || took > c.want+c.want/8 {
				t.Errorf("writes of %v: took %v, want %v", c.each, took, c.want)
			}
			if _, err := p.Write(make([]byte, 1)); !errors.Is(err, errFull) {
				t.Error(err)
			}
		})
	}
}
