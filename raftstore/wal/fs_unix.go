//go:build unix

package wal

import (
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// removeFile frees a large file in pieces and pauses after each for as long as it took, because freeing and discarding
// blocks stalls all syncs on the file system. It unlinks the file first, so that a partial file is never visible.
func removeFile(name string) error {
	const piece, pieces = 4 << 20, 128
	f, err := os.OpenFile(name, os.O_WRONLY, 0)
	if err != nil {
		return os.Remove(name) // needs no write permission on the file
	}
	defer func() { _ = f.Close() }() // the file is being deleted

	if err := os.Remove(name); err != nil {
		return err
	}

	var st unix.Stat_t
	if unix.Fstat(int(f.Fd()), &st) != nil || st.Nlink > 0 {
		return nil // another hard link exists, a backup's for example
	}

	pause := time.NewTimer(0)
	defer pause.Stop()

	for size, step := st.Size, max(piece, st.Size/pieces); size > step; {
		size -= step
		began := time.Now()
		if f.Truncate(size) != nil {
			return nil // closing frees the rest
		}
		pause.Reset(time.Since(began))
		<-pause.C
	}

	return nil
}
