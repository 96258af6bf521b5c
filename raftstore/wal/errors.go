package wal

import (
	"errors"
	"fmt"
)

var (
	// ErrStorage is wrapped by every error that a Log returns after a write, sync or rename has failed. The Log is then
	// unusable. The failed call's data may or may not be present when the directory is reopened.
	ErrStorage = errors.New("wal: storage failed")
	// ErrNotFound means that the log has no record with that index.
	ErrNotFound = errors.New("wal: no such record")
	// ErrVersion means that a file has a format version that this program does not support.
	ErrVersion = errors.New("wal: unknown format version")
	// ErrTooLarge means that a batch exceeds 1 GiB, or a named value 64 KiB. Nothing was written.
	ErrTooLarge = errors.New("wal: batch too large")
)

// CorruptError reports that data which was once durable cannot be read. Open refuses such a log, and Get such a record.
// To recover, remove the whole directory and let the node rejoin under a new identity. If there is no other copy, see
// [Salvage].
type CorruptError struct {
	File   string // with its directory
	Offset int64  // byte offset of the first damaged or missing part
	Reason string
}

func (e *CorruptError) Error() string {
	return fmt.Sprintf("%s is corrupt at offset %d: %s", e.File, e.Offset, e.Reason)
}
