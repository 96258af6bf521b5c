package scenarios

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/need"
	"github.com/clusterparts/clusterparts/internal/testing/nstest"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func TestSizedClaimEnforcesItsSizeAndGrows(t *testing.T) {
	scale.Gate(t)
	need.LoopDisks(t)

	nstest.WithOwnMounts(t, func() {
		const mib = 1 << 20
		mounts := string(must(os.ReadFile("/proc/self/mountinfo"))(t))
		onOneNode(t, cluster.Config{}, func(s *simulation, n *cluster.Node) {
			start := func(name string, size int64) (dir string) {
				must(n.Claims.Put(s.ctx, "default/"+name, workload.Claim{Class: workload.SizedClass, Size: size}))(s.t)
				return s.runWithClaims(n, name, name).Volumes[name]
			}

			dir := start("db", 32*mib)
			check(s.t, os.WriteFile(filepath.Join(dir, "rows"), []byte("kept"), 0o600))

			err := os.WriteFile(filepath.Join(dir, "large"), make([]byte, 40*mib), 0o600)
			if !errors.Is(err, syscall.ENOSPC) {
				t.Errorf("40 MiB in 32: %v", err)
			}

			must(n.Claims.Put(s.ctx, "default/db", workload.Claim{Class: workload.SizedClass, Size: 64 * mib}))(s.t)
			time.Sleep(time.Second)
			if status := s.volumeOf(n, "db").Status; status.Size != 64*mib { // the kernel wants CAP_SYS_RESOURCE
				t.Log(status.Message)
				if status.Size != 32*mib || !strings.Contains(status.Message, "when no pod has it mounted") {
					t.Errorf("the volume has %+v", status)
				}
				must(n.Pods.Delete(s.ctx, "default/db"))(s.t)
				time.Sleep(time.Second)
				start("db", 64*mib)
				time.Sleep(time.Minute)
			}

			check(s.t, os.WriteFile(filepath.Join(dir, "large"), make([]byte, 40*mib), 0o600))
			if rows, status := must(os.ReadFile(filepath.Join(dir, "rows")))(s.t), s.volumeOf(n,
				"db").Status; string(rows) != "kept" || status.Size != 64*mib || status.Message != "" {
				t.Errorf("the grown volume has %q and %+v", rows, status)
			}

			s.deletePodAndClaim(n, "db")
			if _, err := os.Stat(filepath.Dir(filepath.Dir(dir))); err == nil {
				t.Error("the image stays")
			}

			must(n.Claims.Put(s.ctx, "default/huge", workload.Claim{Class: workload.SizedClass, Size: 1 << 58}))(s.t)
			must(n.Pods.Put(s.ctx, "default/huge", workload.Pod{Claims: []string{"huge"}}))(s.t)
			s.expectPodWaits(n, "huge", "no space left")
			start("left", 1) // for Close
		})

		if now := string(must(os.ReadFile("/proc/self/mountinfo"))(t)); now != mounts {
			t.Errorf("the mounts have changed to:\n%s", now)
		}
	})
}
