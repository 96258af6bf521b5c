package platform

import (
	"path/filepath"
	"syscall"
	"testing"
)

func TestLockEndsAtCloseDespiteForkedChild(t *testing.T) {
	name := filepath.Join(t.TempDir(), "lock")
	for range 2 {
		lock, err := LockFile(name)
		if err != nil {
			t.Fatal(err)
		}

		copyOfChild, err := syscall.Dup(int(lock.file.Fd()))
		if err != nil {
			t.Fatal(err)
		}
		defer syscall.Close(copyOfChild)

		lock.Close()
	}
}
