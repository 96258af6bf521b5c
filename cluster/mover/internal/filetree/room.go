package filetree

import (
	"context"
	"fmt"
	"os"
)

// Usage is the room that a tree takes.
type Usage struct {
	Bytes int64 `json:"bytes,omitempty"`
	Files int64 `json:"files,omitempty"` // of all kinds, without the top
}

// Measure returns the room that a tree takes on its disk.
func Measure(ctx context.Context, root *os.Root) (u Usage, err error) {
	err = walk(ctx, root, func(v visited) error {
		u.Bytes += v.status.allocated
		if v.Path != "." {
			u.Files++
		}
		return nil
	})
	return u, err
}

// Disk is the size of a file system, and how much of it is free. The totals are 0 if there is no limit.
type Disk struct{ Total, Free Usage }

// ReadDisk describes the file system of a directory.
func ReadDisk(dir string) (Disk, error) {
	f, err := os.Open(dir)
	if err != nil {
		return Disk{}, err
	}
	defer f.Close()

	return readDisk(f)
}

const maxReservedInodes = 50_000

// CheckRoom returns an error that matches ErrNoRoom unless the disk can take more, and then still has reserve bytes.
// With a reserve, the disk must also keep the inodes without which a node has the condition DiskPressure.
func (d Disk) CheckRoom(more Usage, reserve int64) error {
	var reservedInodes int64
	if reserve > 0 {
		reservedInodes = min(d.Total.Files/20, maxReservedInodes)
	}

	switch {
	case d.Total.Bytes > 0 && more.Bytes > d.Free.Bytes-reserve:
		return fmt.Errorf("%w: %d MiB are needed, %d MiB are free, and %d MiB must stay free",
			ErrNoRoom, (more.Bytes-1)>>20+1, d.Free.Bytes>>20, reserve>>20)
	case d.Total.Files > 0 && more.Files > d.Free.Files-reservedInodes:
		return fmt.Errorf("%w: %d inodes are needed, %d are free, and %d must stay free",
			ErrNoRoom, more.Files, d.Free.Files, reservedInodes)
	}

	return nil
}
