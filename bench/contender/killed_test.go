package contender

import (
	"context"
	"errors"
	"io"
	"strings"
	"testing"
)

// flakyNode is a Node that fails a few times before each put.
type flakyNode struct {
	tries, puts int
	closed      bool
}

func (l *flakyNode) Leads() bool { return l.puts > 0 }

func (l *flakyNode) Put(context.Context, string, []byte) error {
	l.tries++
	if l.tries%3 != 0 {
		return errors.New("no leader")
	}
	l.puts++
	return nil
}

func (l *flakyNode) Close() error { l.closed = true; return nil }

func TestOneNode(t *testing.T) {
	defer func(r io.Reader, w io.Writer) { Input, Output = r, w }(Input, Output)
	l := &flakyNode{}
	start := func(_ context.Context, dir string, index int, peers, clients []string) (Node, error) {
		if dir != "DIR" || index != 1 || strings.Join(peers, "") != "abc" || strings.Join(clients, "") != "xyz" {
			t.Errorf("%s %d %v %v", dir, index, peers, clients)
		}
		return l, nil
	}

	var told strings.Builder
	Input, Output = strings.NewReader("leads\nput\nleads\nnonsense\nput\n"), &told

	_, err := OneNode(start)(t.Context(), []string{"1", "DIR", "a", "b", "c", "x", "y", "z"})
	if err != nil || !l.closed || l.puts != 2 {
		t.Errorf("%v, %+v", err, l)
	}

	if got := strings.Fields(told.String()); strings.Join(got, " ") != "no yes yes no yes" {
		t.Error(got)
	}

	for _, args := range [][]string{nil, {"x", "DIR", "a", "b", "c", "x", "y", "z"}} {
		if _, err := OneNode(start)(t.Context(), args); err == nil {
			t.Errorf("%q is taken", args)
		}
	}
}

func TestKilledRefuses(t *testing.T) {
	for _, args := range [][]string{nil, {"1", "x", t.TempDir()}} {
		if _, err := Killed(t.Context(), args); err == nil {
			t.Errorf("%q is taken", args)
		}
	}
}
