package podfiles

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/clusterparts/clusterparts/cluster/internal/pod/poddir"
)

func TestExistingDirectoriesAreClosedAboveThePodsFiles(t *testing.T) {
	node := t.TempDir()
	modes := map[string]os.FileMode{
		"pods/default_p": 0o700, "pods/default_p/work": 0o755, "claims": 0o700, "claims/default_c": 0o755,
		"volumes": 0o700, "volumes/v": 0o755, "csi": 0o700, "nfs/0a": 0o700,
	}
	for name := range modes {
		dir := filepath.Join(node, name)
		if err := errors.Join(os.MkdirAll(dir, 0o755), os.Chmod(dir, 0o755)); err != nil {
			t.Fatal(err)
		}
	}
	if err := os.WriteFile(filepath.Join(node, "nfs/0a/pod.json"), []byte(`{"pod":"default/p"}`), 0o600); err != nil {
		t.Fatal(err)
	}

	if err := CloseDirs(poddir.Root(filepath.Join(node, "pods")), false); err != nil {
		t.Fatal(err)
	}
	for name, want := range modes {
		if info, err := os.Stat(filepath.Join(node, name)); err != nil || info.Mode().Perm() != want {
			t.Errorf("%s: %+v, %v; want mode %o", name, info, err, want)
		}
	}
}
