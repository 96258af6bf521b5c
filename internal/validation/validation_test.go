package validation

import (
	"errors"
	"log/slog"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts"
)

func TestFieldErrors(t *testing.T) {
	e := FieldErrors{Object: "Service default/web"}
	e.Check("spec.type", "")
	if err := e.Err(); err != nil {
		t.Fatalf("nothing is wrong, and yet: %v", err)
	}

	e.Check("spec.type", "unknown")
	e.Addf("spec.ports[0].port", "%d is not between 1 and 65535", 0)
	err := e.Err()

	var first *clusterparts.FieldError
	if !errors.As(err, &first) || first.Path != "spec.type" {
		t.Errorf("the first fault is %+v", first)
	}

	want := "Service default/web: spec.type: unknown\nService default/web: spec.ports[0].port: 0 is not between 1 and 65535"
	if err.Error() != want {
		t.Errorf("got %q\nwant %q", err, want)
	}
}

func TestRejectionsLogEachReasonOnce(t *testing.T) {
	var logged strings.Builder
	r := NewRejections(slog.New(slog.NewTextHandler(&logged, nil)), "value rejected")

	lines := func() int { return strings.Count(logged.String(), "value rejected") }
	bad, worse := errors.New("bad"), errors.New("worse")
	for i, step := range []struct {
		object string
		err    error
		lines  int
		total  uint64
	}{
		{"a", bad, 1, 1}, {"a", bad, 1, 2}, {"b", bad, 2, 3}, {"a", worse, 3, 4},
		{"a", nil, 3, 4}, {"a", worse, 4, 5}, // valid in between
	} {
		if got := r.Record(step.object, step.err); !errors.Is(got, step.err) {
			t.Errorf("step %d returned %v", i, got)
		}
		if lines() != step.lines || r.Total() != step.total {
			t.Errorf("step %d: %d lines and %d rejections, want %d and %d",
				i, lines(), r.Total(), step.lines, step.total)
		}
	}

	r.Forget("a")
	r.Retain(func(object string) bool { return object != "b" })
	if r.Len() != 0 {
		t.Errorf("%d objects are remembered after all were deleted", r.Len())
	}
}
