package wal

import "os"

// removeFile does not wait for a file that is in use, since its callers can put the removal off.
func removeFile(name string) error { return os.Remove(name) }
