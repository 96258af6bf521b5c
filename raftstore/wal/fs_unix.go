//go:build unix

package wal

import (
	"errors"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

func syncDir(dir string) error {
	d, err := os.Open(dir)
	if err != nil {
		return err
	}
	return errors.Join(d.Sync(), d.Close())
}

// lockFile takes a lock of the open file, not of the process: a second Open in the same process is refused too.
func lockFile(f *os.File) error {
	err := unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB)
	if errors.Is(err, unix.EWOULDBLOCK) {
		return ErrLocked
	}
	return err
}

// Close unlocks first, because a child that another goroutine has forked shares the lock until its exec.
func (l osLock) Close() error {
	_ = unix.Flock(int(l.Fd()), unix.LOCK_UN) // if it fails, closing does the same a little later
	return l.File.Close()
}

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
