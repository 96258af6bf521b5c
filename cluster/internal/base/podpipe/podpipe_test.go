//go:build unix

package podpipe

import (
	"io"
	"os"
	"strings"
	"testing"
	"time"
)

// pipeWith returns a pipe that has text in it, and whose other end stays open, as a child would hold it.
func pipeWith(t *testing.T, text string) *os.File {
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		r.Close()
		w.Close()
	})

	if _, err := w.WriteString(text); err != nil {
		t.Fatal(err)
	}
	return r
}

func TestCopyAddsWhatWaitsAfterItsTime(t *testing.T) {
	src := pipeWith(t, "last words")
	if err := src.SetReadDeadline(time.Now().Add(-time.Second)); err != nil {
		t.Fatal(err)
	}

	var got strings.Builder
	Copy(&got, src)
	if got.String() != "last words" {
		t.Errorf("copied %q", &got)
	}
}

func TestCopyEndsWhenItsWriterFails(t *testing.T) {
	r, refusing := io.Pipe()
	r.Close()

	src := pipeWith(t, "text")
	deadline := time.Now().Add(time.Minute)
	if err := src.SetReadDeadline(deadline); err != nil {
		t.Fatal(err)
	}

	Copy(refusing, src)
	if time.Now().After(deadline) {
		t.Error("it has gone on until its time was up")
	}
}

func TestHeadHidesAValueBeforeItCutsIt(t *testing.T) {
	secret := strings.Repeat("s", 128<<10)

	var head Head
	io.WriteString(&head, " key="+secret+strings.Repeat("x", 1000))
	got := head.Excerpt(func(text string) string { return strings.ReplaceAll(text, secret, "$(KEY)") })
	if !strings.HasPrefix(got, "key=$(KEY)xx") || len(got) != 512 {
		t.Errorf("the excerpt is %.40q, of %d bytes", got, len(got))
	}
}
