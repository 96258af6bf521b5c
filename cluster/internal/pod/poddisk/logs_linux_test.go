package poddisk

import (
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/clusterparts/clusterparts/cluster/internal/pod/podlog"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// Others can write to the directory of a published log, and can put a link in its place.
func TestOnlyTheFilesOfALogAreFreed(t *testing.T) {
	t.Chdir(t.TempDir())
	for _, name := range []string{"0.log", "0.log.20260102-150405", "positions.db", "audit.log.1"} {
		check(t, write("published/"+name, mib))
	}

	p := &workload.Pod{Namespace: "default", Name: "a"}
	all := New(Config{Logs: &podlog.Logs{Root: "."}})
	check(t, os.Mkdir("default_a", 0o700), os.Symlink("../published", "default_a/pod.log-records"))

	expect := func(freed bool, want ...string) {
		t.Helper()
		if left, _ := filepath.Glob("published/*"); !freed || !slices.Equal(left, want) {
			t.Errorf("%q are left; want %q", left, want)
		}
	}

	device, _ := DeviceOf(".")
	expect(all.RemoveRotatedLogs(p, device), "published/0.log", "published/audit.log.1", "published/positions.db")
	expect(all.RemoveLargeLogs(p, device), "published/audit.log.1", "published/positions.db")
}
