package nfs

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/clusterparts/clusterparts/cluster/workload"
)

func TestDirectoryOfAProcessIsClosedBeforeAnyMount(t *testing.T) {
	a := &addon{dir: filepath.Join(t.TempDir(), "nfs")}
	pod := &workload.Pod{Command: []string{"true"}}
	dir := a.directoryOf(pod)
	if err := dir.create(pod); err != nil {
		t.Fatal(err)
	}

	info, err := os.Stat(string(dir))
	if err != nil {
		t.Fatal(err)
	}
	if info.Mode().Perm() != 0o700 {
		t.Errorf("the mode is %v", info.Mode())
	}
}
