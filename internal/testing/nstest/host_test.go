package nstest

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/internal/testing/need"
)

// spy is a test whose outcome the test at hand can see.
type spy struct {
	testing.TB
	ends []func()
	said string
}

func (s *spy) Helper()                   {}
func (s *spy) Cleanup(f func())          { s.ends = append(s.ends, f) }
func (s *spy) Errorf(f string, a ...any) { s.said += "error: " + fmt.Sprintf(f, a...) }
func (s *spy) Fatalf(f string, a ...any) { s.said += "fatal: " + fmt.Sprintf(f, a...) }
func (s *spy) Skipf(f string, a ...any)  { s.said += "skip: " + fmt.Sprintf(f, a...) }
func (s *spy) end() string {
	for i := len(s.ends) - 1; i >= 0; i-- {
		s.ends[i]()
	}
	return s.said
}

func TestRequire(t *testing.T) {
	actual := namespaceError
	defer func() { namespaceError = actual }()

	refused := errors.New("not permitted")
	for _, c := range []struct {
		err    error
		strict string
		want   string
	}{
		{nil, "", ""}, {nil, "1", ""}, {refused, "", "skip: "}, {refused, "1", "fatal: "},
	} {
		s := &spy{TB: t}
		t.Setenv(need.StrictEnv, c.strict)
		namespaceError = func() error { return c.err }
		Require(s)

		got, _, _ := strings.Cut(s.said, " ")
		if got+" " != c.want && s.said != c.want || c.err != nil && !strings.Contains(s.said, "not permitted") {
			t.Errorf("refusal %v, strict %q: %q, want %q", c.err, c.strict, s.said, c.want)
		}
	}
}

func TestSocketLeftOpen(t *testing.T) {
	leak.Check(t)
	Require(t)
	s := &spy{TB: t}

	h := New(s).Host("a")
	for _, network := range []string{"tcp4", "tcp6"} {
		l, err := h.Listen(t.Context(), network, ":80")
		if err != nil {
			t.Fatal(err)
		}
		defer l.Close()
	}

	p, err := h.ListenPacket(t.Context(), "udp", ":53")
	if err != nil {
		t.Fatal(err)
	}
	defer p.Close()

	said := s.end()
	if strings.Count(said, "left open: tcp ") != 1 || strings.Count(said, "left open: tcp6 ") != 1 ||
		strings.Count(said, "left open: udp") != 1 {
		t.Errorf("said %q", said)
	}
}
