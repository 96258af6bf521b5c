package uninstall_test

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/internal/host/procfs"
	"github.com/clusterparts/clusterparts/cluster/uninstall"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/netns"
	"github.com/clusterparts/clusterparts/internal/testing/nstest"
)

func TestMain(m *testing.M) { nstest.Main(m) }

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// newNode returns a node whose directory has these files, on a network of its own.
func newNode(t *testing.T, files ...string) uninstall.Config {
	nstest.Require(t)
	machine := must(netns.New())
	t.Cleanup(func() { machine.Close() })

	node := cluster.Config{Name: "n1", Dir: filepath.Join(t.TempDir(), "node")}
	node.PodNetwork.NetNS = machine.Path()
	writeFiles(t, node.Dir, files...)

	return uninstall.Config{Node: node}
}

func writeFiles(t *testing.T, dir string, files ...string) {
	for _, file := range files {
		path := filepath.Join(dir, file)
		check(t, os.MkdirAll(filepath.Dir(path), 0o700))
		check(t, os.WriteFile(path, []byte("data"), 0o600))
	}
}

func expectFiles(t *testing.T, dir string, want ...string) {
	t.Helper()
	var files []string
	fs.WalkDir(os.DirFS(dir), ".", func(path string, entry fs.DirEntry, err error) error {
		if err == nil && !entry.IsDir() {
			files = append(files, path)
		}
		return nil
	})

	if !slices.Equal(files, slices.Sorted(slices.Values(want))) {
		t.Errorf("the directory has %q; want %q", files, want)
	}
}

func TestDataNeedsForce(t *testing.T) {
	files := []string{
		"backups/n1-1.backup", "claims/default_db/rows", "claims/deleted/default_old.7/rows", "custom/notes",
		"secrets.key", "store/lock", "volumes/pv-1/image",
	}
	cfg := newNode(t, files...)
	cfg.DataEntries = []string{"custom"}
	check(t, os.Mkdir(filepath.Join(cfg.Node.Dir, "claims/default_empty"), 0o700))

	steps := 0
	cfg.Steps = []uninstall.Step{func(context.Context) error { steps++; return nil }}

	_, err := uninstall.Run(t.Context(), cfg)
	loss, _ := errors.AsType[*uninstall.LossError](err)

	want := &uninstall.LossError{
		Dir:     cfg.Node.Dir,
		Store:   true,
		Claims:  []string{"default/db"},
		Volumes: []string{"pv-1"},
		Backups: []string{"n1-1.backup"},
		Entries: []string{"claims/deleted", "custom"},
	}
	if !reflect.DeepEqual(loss, want) {
		t.Errorf("the error is %v; want %v", err, want)
	}

	cfg.Force, cfg.DryRun = true, true
	must(uninstall.Run(t.Context(), cfg))
	expectFiles(t, cfg.Node.Dir, files...)

	cfg.DryRun = false
	report := must(uninstall.Run(t.Context(), cfg))
	if _, err := os.Stat(cfg.Node.Dir); err == nil || steps != 1 || len(report.Kept) > 0 {
		t.Errorf("the directory: %v; %d steps; %v", err, steps, report)
	}

	must(uninstall.Run(t.Context(), cfg))
}

func TestOtherDirectoriesAreRefused(t *testing.T) {
	for _, files := range [][]string{
		{"backups/photos.tar"},
		{"pods/1234/volumes/data", "config.yaml"},
		{"resolv.conf", "passwd"},
		{"store/lock"},
		{"secrets.key", "backups/n1-1.backup"},
	} {
		cfg := newNode(t, files...)
		cfg.Force = true
		if _, err := uninstall.Run(t.Context(), cfg); !errors.Is(err, uninstall.ErrNotNodeDir) {
			t.Errorf("%q: %v", files, err)
		}
		expectFiles(t, cfg.Node.Dir, files...)
	}
}

func TestDirectoryOfACrashedOrDepartedNodeGoes(t *testing.T) {
	for _, files := range [][]string{
		{"worker/lock", "disk-check", "wireguard.key.new"},
		{"credentials/node.key", "secrets.key"},
		{"secrets.key", "store/lock"},
	} {
		cfg := newNode(t, files...)
		cfg.Force = true

		report, err := uninstall.Run(t.Context(), cfg)
		if _, statErr := os.Stat(cfg.Node.Dir); err != nil || statErr == nil {
			t.Errorf("%q: %v; %v", files, err, report)
		}
	}
}

func TestBadConfigIsRefused(t *testing.T) {
	_, err := uninstall.Run(t.Context(), uninstall.Config{
		Entries: []string{"..", "a/b", "."},
		Steps:   []uninstall.Step{nil},
	})
	for _, want := range []string{"Node.Dir", "Entries[0]", "Entries[1]", "Entries[2]", "Steps[0]"} {
		if !errors.As(err, new(*clusterparts.FieldError)) || !strings.Contains(err.Error(), want) {
			t.Errorf("the error lacks %s: %v", want, err)
		}
	}
}

func TestFailedStepKeepsTheFiles(t *testing.T) {
	cfg := newNode(t, "worker/lock")
	cfg.Steps = []uninstall.Step{func(context.Context) error { return unix.EIO }}
	if _, err := uninstall.Run(t.Context(), cfg); !errors.Is(err, unix.EIO) {
		t.Error(err)
	}
	expectFiles(t, cfg.Node.Dir, "worker/lock")
}

func TestLinksMountsAndOtherFilesStay(t *testing.T) {
	nstest.WithOwnMounts(t, func() {
		cfg := newNode(t, "worker/lock", "notes.txt", "store.old/log", "claims/default_db/x", "csi/pv/stage/x")
		dir, elsewhere := cfg.Node.Dir, t.TempDir()
		writeFiles(t, elsewhere, "data")

		check(t, os.Symlink(elsewhere, filepath.Join(dir, "backups")))
		for _, target := range []string{"claims/default_db", "csi/pv/stage"} {
			check(t, unix.Mount(elsewhere, filepath.Join(dir, target), "", unix.MS_BIND, ""))
		}
		defer unix.Unmount(filepath.Join(dir, "claims/default_db"), 0)

		// No data is lost, so no force is needed.
		report := must(uninstall.Run(t.Context(), cfg))
		expectFiles(t, elsewhere, "data")
		expectFiles(t, dir, "notes.txt", "store.old/log", "claims/default_db/data")

		var kept []string
		for _, leftover := range report.Kept {
			kept = append(kept, strings.TrimPrefix(leftover.Name, dir+"/"))
		}
		if want := []string{elsewhere, "notes.txt", "store.old", "claims/default_db"}; !slices.Equal(kept, want) {
			t.Errorf("the report has %q; want %q", kept, want)
		}
	})
}

func TestProcessesOfPodsAreKilled(t *testing.T) {
	cfg := newNode(t)
	cfg.Node.Run, cfg.Force = cluster.Processes{}.Run, true
	cfg.Node.Probe = func(context.Context, cluster.Running) error { return nil }

	// Only uninstall looks at the network of its own.
	onLoopback := cfg.Node
	onLoopback.PodNetwork.NetNS = ""

	node := must(cluster.Open(onLoopback))
	defer node.Close()
	check(t, node.WaitReady(t.Context()))

	script := "sleep 1000; : " + cfg.Node.Dir
	must(node.Pods.Put(t.Context(), "default/a", workload.Pod{Command: []string{"sh", "-c", script}}))

	isRunning := func() bool {
		return slices.ContainsFunc(procfs.PIDs(), func(pid int) bool {
			line, _ := os.ReadFile(procfs.Path(pid, "cmdline"))
			return strings.HasSuffix(string(line), "sh\x00-c\x00"+script+"\x00")
		})
	}

	// Close would end a pod that is still starting.
	for !isRunning() || node.Stats().ReadyPods == 0 {
		time.Sleep(10 * time.Millisecond)
	}

	if _, err := uninstall.Run(t.Context(), cfg); !errors.Is(err, uninstall.ErrRunning) {
		t.Errorf("with a running node: %v", err)
	}

	check(t, node.Close())
	if !isRunning() {
		t.Fatal("the pod has not survived its node")
	}

	report := must(uninstall.Run(t.Context(), cfg))
	if isRunning() || len(report.Kept) > 0 {
		t.Errorf("the pod runs: %v; %v", isRunning(), report)
	}
}
