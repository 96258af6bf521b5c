package atomicfile

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"testing"
)

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// expectOnly checks the content of a file, and that nothing lies beside the file.
func expectOnly(t *testing.T, path, want string) {
	t.Helper()
	if got, err := os.ReadFile(path); err != nil || string(got) != want {
		t.Errorf("the file has %q, %v; want %q", got, err, want)
	}
	if entries, _ := os.ReadDir(filepath.Dir(path)); len(entries) != 1 {
		t.Errorf("the directory has %v", entries)
	}
}

func TestAWriteIsWholeOrLeavesNoTrace(t *testing.T) {
	if _, err := os.Stat("/dev/full"); err != nil {
		t.Skip("the system has no device that is always full")
	}

	for name, write := range map[string]func(string, []byte) error{"Write": Write, "WriteSynced": WriteSynced} {
		t.Run(name, func(t *testing.T) {
			path := filepath.Join(t.TempDir(), "file")
			check(t, write(path, []byte("first")))
			check(t, os.WriteFile(DraftOf(path), []byte("what a dead writer has left"), 0o600))
			check(t, write(path, []byte("second")))
			expectOnly(t, path, "second")

			check(t, os.Symlink("/dev/full", DraftOf(path)))
			if err := write(path, []byte("third")); !errors.Is(err, syscall.ENOSPC) {
				t.Errorf("a full disk gives %v", err)
			}
			expectOnly(t, path, "second")
		})
	}
}

func TestAFailedRenameLeavesNoDraft(t *testing.T) {
	dir := t.TempDir()
	if WriteSynced(dir, nil) == nil {
		t.Error("a file has replaced a directory")
	}
	if _, err := os.Stat(DraftOf(dir)); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("looking for the draft: %v", err)
	}
}

func TestRenameSynced(t *testing.T) {
	from, to := filepath.Join(t.TempDir(), "from"), filepath.Join(t.TempDir(), "to")
	check(t, Write(from, []byte("content")))
	check(t, RenameSynced(from, to))
	expectOnly(t, to, "content")
}

func TestSyncDirIgnoresOnlyWhatIsImpossible(t *testing.T) {
	check(t, SyncDir("/proc")) // which lacks the call
	if err := SyncDir(filepath.Join(t.TempDir(), "missing")); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("a missing directory gives %v", err)
	}
}
