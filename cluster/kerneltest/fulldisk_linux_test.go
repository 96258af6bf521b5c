package kerneltest

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/netns"
	"github.com/clusterparts/clusterparts/internal/testing/nstest"
)

const mountDirEnv = "CLUSTERPARTS_MOUNT_DIR"

// inOwnNamespaces runs the calling test again in a process that has mounts and a loopback network of its own. test is
// called there, with a directory to mount in.
func inOwnNamespaces(t *testing.T, test func(dir string)) {
	if dir := os.Getenv(mountDirEnv); dir != "" {
		if err := netns.Loopback(); err != nil {
			t.Fatal(err)
		}
		test(dir)
		return
	}

	nstest.Require(t)
	t.Parallel()
	cmd := exec.CommandContext(t.Context(), "/proc/self/exe", "-test.run=^"+t.Name()+"$",
		"-test.v", "-test.timeout="+(2*siteLimit).String())
	cmd.Env = append(os.Environ(), mountDirEnv+"="+t.TempDir())
	cmd.SysProcAttr = &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNS | syscall.CLONE_NEWNET}
	out, err := cmd.CombinedOutput()
	t.Logf("%s", out)
	if err != nil {
		t.Fatal(err)
	}
}

// The disks of all voters are full at once, to the last block, while the store is written to.
func TestPodsThatFillRealDisks(t *testing.T) {
	inOwnNamespaces(t, func(dir string) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()

		s, names := &site{T: t, ctx: ctx}, []string{"n1", "n2", "n3"}
		for _, name := range names {
			s.must(os.Mkdir(filepath.Join(dir, name), 0o700))
			s.must(syscall.Mount("tmpfs", filepath.Join(dir, name), "tmpfs", 0, "size=48m,mode=700"))
		}

		c, err := cluster.Local(ctx, cluster.LocalConfig{Dir: dir, Node: cluster.Config{
			Run:      cluster.Processes{}.Run,
			Failover: 20 * time.Second,
			Logger:   slog.New(slog.NewTextHandler(&s.log, nil)),
			// The default, which Local leaves out.
			Tune: func(p *cluster.Parts) { p.Pressure = &cluster.PressureConfig{} },
		}})

		s.must(err)
		defer func() {
			if err := c.Close(); err != nil || t.Failed() {
				t.Error(err, "\n", s.log.String())
			}
		}()

		s.nodes = map[string]*cluster.Node{"n1": c.Node("n1")}
		n1, bystanders := c.Node("n1"), map[string]workload.PodStatus{}

		// The scripts end with the test's directory, so they do not outlive a test that is killed.
		put := func(name, node, script string) {
			s.stored(n1.Pods.Put(ctx, "default/"+name+"-"+node, workload.Pod{
				Command: []string{"sh", "-c", script}, Env: map[string]string{"TEST": dir}, StopDelay: time.Millisecond,
				NodeSelector: clusterparts.Labels{clusterparts.LabelHostname: node},
			}))
		}

		for _, name := range names {
			put("bystander", name, `while [ -d "$TEST" ]; do echo alive; sleep 0.2; done`)
			put("hog", name,
				`while [ -d "$TEST" ]; do [ -e "$TEST/begin" ] && { cat /dev/zero >>junk || : >"$TEST/full-$NODE_NAME"; }; sleep 0.05; done`)
		}

		for _, name := range names {
			bystanders[name] = s.awaitReady("bystander-" + name).Status
			s.awaitReady("hog-" + name)
		}

		s.must(os.WriteFile(filepath.Join(dir, "begin"), nil, 0o600))
		s.eventually("the disks are full", func() error {
			for _, name := range names { // a node may happen to measure, and evict, in the moment before
				_, err := os.Stat(filepath.Join(dir, "full-"+name))
				if err != nil && c.Node(name).Stats().Evictions == 0 {
					return err
				}
			}
			return nil
		})

		writeThroughEach := func() {
			for _, name := range names {
				// Together more than the log has allocated.
				_, err := c.Node(name).Store.Put(ctx, "test/"+name, make([]byte, 512<<10))
				s.must(err)
			}
		}

		writeThroughEach()
		for _, name := range names {
			s.eventually("the pod on "+name+" is evicted", func() error {
				row, err := n1.Pods.Get(ctx, "default/hog-"+name)
				if status := row.Value.Status; err == nil && (status.Node != "" || status.Evictions != 1) {
					err = fmt.Errorf("%+v", status)
				}
				return err
			})

			// The scheduler soon replaces the message in the pod's row.
			if events := c.Node(name).Events(); !slices.ContainsFunc(events, func(e cluster.Event) bool {
				return strings.Contains(e.Message, "pod is evicted pod=default/hog-"+name) &&
					strings.Contains(e.Message, "MiB of the disk")
			}) {
				t.Errorf("%s gives no reason: %+v", name, events)
			}
		}

		writeThroughEach()

		for _, name := range names {
			n := c.Node(name)
			s.must(n.Err())
			row, err := n.Pods.Get(ctx, "default/bystander-"+name)
			s.must(err)

			now := row.Value.Status
			if !now.Ready || now.Restarts > 0 || now.Placement != bystanders[name].Placement ||
				n.Stats().Evictions != 1 {
				t.Errorf("%s has evicted %d pods, and its bystander is %+v", name, n.Stats().Evictions, now)
			}

			var disk syscall.Statfs_t
			s.must(syscall.Statfs(filepath.Join(dir, name), &disk))
			if disk.Bavail < disk.Blocks/2 {
				t.Errorf("%s has %d of %d blocks free", name, disk.Bavail, disk.Blocks)
			}
		}
	})
}
