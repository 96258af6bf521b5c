//go:build unix

package wal

import (
	"bytes"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"testing"
)

// A large file is removed in pieces, but a hard link to it keeps all its contents.
func TestRemove(t *testing.T) {
	dir := t.TempDir()
	name, other := filepath.Join(dir, "a"), filepath.Join(dir, "b")
	large := bytes.Repeat([]byte("large"), 2<<20)
	for _, contents := range [][]byte{nil, large} {
		if err := os.WriteFile(name, contents, 0o600); err != nil {
			t.Fatal(err)
		}

		open, err := os.Open(name)
		if err != nil {
			t.Fatal(err)
		}

		if err := OS().Remove(name); err != nil {
			t.Error(err)
		}
		if fi, err := open.Stat(); err != nil || fi.Size() > 4<<20 {
			t.Errorf("%v, %v", fi.Size(), err)
		}

		err = errors.Join(open.Close(), os.WriteFile(name, contents, 0o600), os.Link(name, other), OS().Remove(name))
		if err != nil {
			t.Error(err)
		}

		if got, err := os.ReadFile(other); err != nil || !bytes.Equal(got, contents) {
			t.Errorf("%d bytes, %v", len(got), err)
		}
		if err := OS().Remove(other); err != nil {
			t.Error(err)
		}
	}

	if err := OS().Remove(name); !errors.Is(err, fs.ErrNotExist) {
		t.Error(err)
	}
}
