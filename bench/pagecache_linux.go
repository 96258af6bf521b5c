package main

import (
	"os"

	"golang.org/x/sys/unix"
)

// dropFromPageCache makes the next reader of a file get it from the disk.
func dropFromPageCache(path string) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()

	if err := f.Sync(); err != nil { // dirty pages would stay
		return err
	}

	return os.NewSyscallError("fadvise", unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED))
}
