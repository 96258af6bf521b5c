package crilog

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"
)

// Fluent Bit looks for the successor once, as soon as the kernel reports the renaming.
func TestRenamedFileHasItsSuccessorAtOnce(t *testing.T) {
	target := newTarget(t)
	w := NewWriter(target)
	defer w.Close()
	w.Write(Stdout, []byte("one\n"))

	followed, err := os.Open(target.current())
	check(t, err)
	defer followed.Close()

	if err := exchangeFiles(target.current(), target.current()); err != nil {
		t.Skip("the file system cannot exchange names:", err)
	}

	now := time.Now().UTC()
	check(t, target.renameCurrent(now))
	if _, err := os.Stat(target.current()); err != nil {
		t.Error("the name is unused after the renaming:", err)
	}
	if !isFileAt(followed, target.path(fileName{rotated: now})) {
		t.Error("the followed file is not among", listNames(t, target.Dir))
	}
}

func TestFailedRotationLeavesNoFile(t *testing.T) {
	target := newTarget(t)
	if err := target.renameCurrent(time.Now()); !errors.Is(err, os.ErrNotExist) {
		t.Error("rotating a file that was removed:", err)
	}
	if names := listNames(t, target.Dir); len(names) > 0 {
		t.Error("it has left", names)
	}
}

func TestReaderThatOpensAmidARotationKeepsTheOrder(t *testing.T) {
	target := newTarget(t)
	w := NewWriter(target)
	w.Write(Stdout, []byte("one\n"))
	w.Close()

	rotated := filepath.Join(target.Dir, "0.log.20260102-150405")
	check(t, os.WriteFile(rotated, nil, 0o640))

	r := newReader(t, target.Dir)
	check(t, r.Refresh())

	if err := exchangeFiles(target.current(), rotated); err != nil {
		t.Skip("the file system cannot exchange names:", err)
	}

	w = NewWriter(target)
	w.Write(Stdout, []byte("two\n"))
	w.Close()

	if text, gaps := readNews(t, r); text != "one\ntwo\n" || gaps > 0 {
		t.Errorf("read %q with %d gaps", text, gaps)
	}
}
