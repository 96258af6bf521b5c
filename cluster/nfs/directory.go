package nfs

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/atomicfile"
)

// directory has the mount points of one placement of a pod, and ownerFile. So a call that has hung cannot reach the
// mounts of the pod's next placement.
type directory string

const ownerFile = "pod.json"

// owner is the content of ownerFile.
type owner struct {
	Pod       string `json:"pod"`
	Placement uint64 `json:"placement"`
}

func (a *addon) directoryOf(p *workload.Pod) directory {
	sum := sha256.Sum256(fmt.Appendln(nil, p.Key(), p.Status.Placement))
	return directory(filepath.Join(a.dir, fmt.Sprintf("%x", sum[:12])))
}

func (a *addon) listDirectories() (dirs []directory) {
	entries, _ := os.ReadDir(a.dir) // there may be none
	for _, entry := range entries {
		dirs = append(dirs, directory(filepath.Join(a.dir, entry.Name())))
	}
	return dirs
}

func (d directory) mountPoint(name string) string { return filepath.Join(string(d), name) }

// mountPoints reads only names, which asks no server.
func (d directory) mountPoints() (targets []string) {
	entries, _ := os.ReadDir(string(d)) // most pods have none
	for _, entry := range entries {
		if entry.IsDir() {
			targets = append(targets, d.mountPoint(entry.Name()))
		}
	}
	return targets
}

// create closes the directory to the machine's other users. The process runner admits the pod's user.
func (d directory) create(p *workload.Pod) error {
	if _, exists := d.readOwner(); exists {
		return nil
	}

	if err := os.MkdirAll(string(d), 0o711); err != nil {
		return err
	}
	if err := errors.Join(os.Chmod(filepath.Dir(string(d)), 0o711), os.Chmod(string(d), 0o700)); err != nil {
		return err
	}

	data, _ := json.Marshal(owner{p.Key(), p.Status.Placement}) // plain fields
	return atomicfile.Write(filepath.Join(string(d), ownerFile), data)
}

func (d directory) readOwner() (o owner, found bool) {
	data, err := os.ReadFile(filepath.Join(string(d), ownerFile))
	found = err == nil && json.Unmarshal(data, &o) == nil
	return o, found
}

// remove unmounts all volumes. It removes no tree, so it cannot reach a server's files.
func (d directory) remove(ctx context.Context, log *slog.Logger) error {
	targets := d.mountPoints()
	errs := make([]error, len(targets))

	var wg sync.WaitGroup
	for i, target := range targets {
		wg.Go(func() { errs[i] = d.unmount(ctx, target, log) })
	}
	wg.Wait()

	if err := errors.Join(errs...); err != nil || len(d.mountPoints()) > 0 { // the watchdog comes back for what is left
		return err
	}

	entries, _ := os.ReadDir(string(d))
	for _, entry := range entries {
		_ = os.Remove(filepath.Join(string(d), entry.Name())) // the next step reports what stays
	}

	if err := os.Remove(string(d)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}

	return nil
}

// farewellPatience is how long an unmount may take to tell the server, once the mount is out of reach.
const farewellPatience = time.Second

func (d directory) unmount(ctx context.Context, target string, log *slog.Logger) error {
	d.abortUnlessAnswered(ctx, target, log)

	// Either call may drop the last reference, and then waits for the server.
	done := make(chan error, 1)
	go func() {
		err := detach(target)
		if err == nil {
			err = os.Remove(target)
		}
		done <- err
	}()

	for {
		select {
		case err := <-done:
			if errors.Is(err, fs.ErrNotExist) {
				return nil
			}
			return err
		case <-time.After(farewellPatience):
		case <-ctx.Done():
			return context.Cause(ctx)
		}

		if mounted, err := isMountPoint(target); !mounted {
			return err
		}
	}
}
