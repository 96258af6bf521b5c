package pressure

import (
	"os"
	"syscall"
)

// allocateFile gives a file that many bytes of the disk, if it can, without writing them.
func allocateFile(path string, size int64) {
	if f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE, 0o600); err == nil {
		_ = syscall.Fallocate(int(f.Fd()), 0, 0, size) // the size says how far it has got
		f.Close()
	}
}
