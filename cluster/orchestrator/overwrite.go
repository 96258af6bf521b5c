package orchestrator

import (
	"fmt"
	"io"
	"os"

	"github.com/clusterparts/clusterparts/raftstore"
)

// checkMayOverwrite lets a backup replace only an empty file, or an earlier backup of its kind. A slip in the name
// could otherwise destroy the very key that opens the backups.
func checkMayOverwrite(name, kind string, isOfKind func(io.Reader) bool) error {
	info, _ := os.Stat(name) // the attempt to save the file reports what is wrong with the path
	if info == nil || !info.Mode().IsRegular() || info.Size() == 0 {
		return nil
	}

	f, err := os.Open(name)
	if err != nil {
		return fmt.Errorf("checking the file that the backup would replace: %w", err)
	}
	defer f.Close()

	if !isOfKind(f) {
		return fmt.Errorf("%s stays, since it is not %s; give the name of a new file", name, kind)
	}

	return nil
}

func isStoreBackup(r io.Reader) bool {
	_, err := raftstore.VerifyBackup(r)
	return err == nil
}
