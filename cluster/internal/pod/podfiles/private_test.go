package podfiles

import (
	"fmt"
	"os"
	"slices"
	"sync"
	"testing"

	"github.com/clusterparts/clusterparts/cluster/internal/pod/poddir"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// The containers of a pod start together. What one of them keeps in a second directory is never found again.
func TestContainersThatStartTogetherShareOneDirectory(t *testing.T) {
	f := New(Config{Dirs: poddir.Root(t.TempDir()), Isolates: func(*workload.Pod) bool { return true }})
	for round := range 200 {
		p := &workload.Pod{Namespace: "default", Name: fmt.Sprint("p", round)}
		if err := os.MkdirAll(f.cfg.Dirs.Of(p.Key()), 0o755); err != nil {
			t.Fatal(err)
		}

		dirs := make([]string, 4)
		var wg sync.WaitGroup
		for i := range dirs {
			wg.Go(func() {
				var err error
				dirs[i], err = f.privateDir(p, false)
				if err != nil {
					t.Error(err)
				}
			})
		}

		wg.Wait()
		if len(slices.Compact(slices.Clone(dirs))) != 1 {
			t.Fatalf("a pod has the directories %q", dirs)
		}
	}
}
