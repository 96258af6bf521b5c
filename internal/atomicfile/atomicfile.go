// Package atomicfile replaces a file so that a reader finds the old content or the new, whenever the writer dies.
package atomicfile

import "os"

// Write replaces the file at path, for its owner alone to read. It does not sync, so after a crash of the machine the
// file may be damaged. Calls for one path must not overlap.
func Write(path string, data []byte) error {
	if err := os.WriteFile(path+".new", data, 0o600); err != nil {
		return err
	}
	return os.Rename(path+".new", path)
}
