package image

import (
	"bytes"
	"crypto/rand"
	"errors"
	"io"
	"testing"
	"testing/iotest"
	"testing/synctest"
)

func TestReadingAheadGivesAllBytesBeforeAnError(t *testing.T) {
	want, broken := bytes.Repeat([]byte("layer"), 500_000), errors.New("broken")
	r, stop := readAhead(io.MultiReader(bytes.NewReader(want), iotest.ErrReader(broken)))
	defer stop()

	if got, err := io.ReadAll(r); !bytes.Equal(got, want) || !errors.Is(err, broken) {
		t.Errorf("got %d of %d bytes, and %v", len(got), len(want), err)
	}
}

func TestReadingAheadMakesAnErrorOfAPanic(t *testing.T) {
	r, stop := readAhead((*bytes.Reader)(nil))
	defer stop()

	if _, err := io.ReadAll(r); err == nil {
		t.Error("the stream ends as if it were whole")
	}
}

func TestReadingAheadStopsAmidAnEndlessStream(t *testing.T) {
	synctest.Test(t, func(*testing.T) { // it fails if the goroutine stays
		_, stop := readAhead(rand.Reader)
		synctest.Wait()
		stop()
	})
}
