package leak

import (
	"fmt"
	"net"
	"runtime"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// spy is a fake test that records its cleanups and failures.
type spy struct {
	testing.TB
	ends []func()
	said string
}

func (s *spy) Helper()                   {}
func (s *spy) Skipped() bool             { return false }
func (s *spy) Cleanup(f func())          { s.ends = append(s.ends, f) }
func (s *spy) Errorf(f string, a ...any) { s.said += fmt.Sprintf(f, a...) }
func (s *spy) end() string {
	for i := len(s.ends) - 1; i >= 0; i-- {
		s.ends[i]()
	}
	return s.said
}

func TestNothingLeft(t *testing.T) {
	s := &spy{TB: t}
	Check(s)

	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}

	done := make(chan bool)
	go func() { // ends only while the check waits
		<-done
		timer := time.NewTimer(20 * time.Millisecond)
		<-timer.C
		l.Close()
	}()

	close(done)
	if said := s.end(); said != "" {
		t.Error(said)
	}
}

func TestGoroutineLeft(t *testing.T) {
	s := &spy{TB: t}
	checkWithin(s, 50*time.Millisecond, nil)
	stop := make(chan bool)
	defer close(stop)
	go func() { <-stop }()
	if said := s.end(); !strings.Contains(said, "TestGoroutineLeft") {
		t.Errorf("said %q", said)
	}
}

func TestFileAndEntryLeft(t *testing.T) {
	s := &spy{TB: t}
	names := []string{"table a"}
	checkWithin(s, 50*time.Millisecond, []List{func() ([]string, error) { return names, nil }})

	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()

	names = append(names, "table b")
	said := s.end()
	if runtime.GOOS == "linux" && !strings.Contains(said, "socket:[") {
		t.Errorf("no socket in %q", said)
	}
	if !strings.Contains(said, "table b") || strings.Contains(said, "table a") {
		t.Errorf("said %q", said)
	}
}

func TestInBubble(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &spy{TB: t}
		Check(s)
		stop := make(chan bool)
		start := time.Now()
		go func() { <-stop }()

		said := s.end()
		if !strings.Contains(said, "TestInBubble") {
			t.Errorf("said %q", said)
		}

		if d := time.Since(start); d != 0 {
			t.Errorf("the check let %v pass in the bubble", d)
		}

		close(stop)
		s = &spy{TB: t}
		Check(s)
		if said := s.end(); said != "" {
			t.Error(said)
		}
	})
}

type run func() int

func (r run) Run() int { return r() }

func TestRun(t *testing.T) {
	if code := Run(run(func() int { return 0 })); code != 0 {
		t.Errorf("nothing left: %d", code)
	}
	if code := Run(run(func() int { return 7 })); code != 7 {
		t.Errorf("failed tests: %d, want their own 7", code)
	}
}
