package glue_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func TestMain(m *testing.M) {
	scale.RelaxCollector()
	leak.Main(m)
}

func must[T any](v T, err error) T {
	check(err)
	return v
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func within(t *testing.T, limit time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), limit)
	t.Cleanup(cancel)
	return ctx
}

// inBackground runs f until the test ends, and delivers its result.
func inBackground(t *testing.T, f func(context.Context) error) <-chan error {
	result := make(chan error, 1)
	go func() {
		defer close(result)
		result <- f(t.Context())
	}()

	t.Cleanup(func() { <-result })
	return result
}

func wantError(t *testing.T, err, want error) {
	t.Helper()
	if !errors.Is(err, want) {
		t.Fatalf("the error is %v, want %v", err, want)
	}
}

func wantFieldError(t *testing.T, err error, path string) {
	t.Helper()
	if field, ok := errors.AsType[*clusterparts.FieldError](err); !ok || field.Path != path {
		t.Errorf("the error is %v, want one for the field %q", err, path)
	}
}
