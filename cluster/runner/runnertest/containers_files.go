package runnertest

import (
	"context"
	"fmt"
	"os"
	"path"
	"path/filepath"

	"github.com/clusterparts/clusterparts/cluster/internal/pod/filecopy"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/poddir"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/internal/rmtree"
)

// rootDir has a container's files, within Running.StateDir.
const rootDir = "root"

// makeRoot returns a new directory with the files of the pod's image, and with its working directory; or the directory
// that the pod has kept.
func (cs *Containers) makeRoot(ctx context.Context, r runner.Running) (*os.Root, error) {
	dir := filepath.Join(r.StateDir, rootDir)
	if r.KeepFiles && poddir.IsKept(r.StateDir) {
		return os.OpenRoot(dir)
	}

	if err := rmtree.Remove(dir); err != nil {
		return nil, fmt.Errorf("runnertest: removing the files of the last run: %w", err)
	}
	if err := os.MkdirAll(filepath.Join(dir, path.Join("/", r.WorkDir)), 0o755); err != nil {
		return nil, fmt.Errorf("runnertest: making the container's root: %w", err)
	}

	root, err := os.OpenRoot(dir)
	if err != nil {
		return nil, fmt.Errorf("runnertest: opening the container's root: %w", err)
	}

	if err := cs.unpackImage(ctx, r.Image, root); err != nil {
		root.Close()
		return nil, &runner.PodError{Reason: "ErrImagePull", Err: err}
	}

	if r.KeepFiles {
		if err := poddir.MarkKept(r.StateDir); err != nil {
			root.Close()
			return nil, fmt.Errorf("runnertest: %w", err)
		}
	}

	return root, nil
}

func (cs *Containers) unpackImage(ctx context.Context, image string, root *os.Root) error {
	cs.mu.Lock()
	saved := cs.snapshots[image]
	cs.mu.Unlock()

	switch {
	case saved != nil:
		return saved.unpack(ctx, filecopy.Dir(root))
	case cs.Images[image] != nil:
		return os.CopyFS(root.Name(), cs.Images[image])
	case cs.Images != nil && image != "":
		return fmt.Errorf("runnertest: Containers.Images has no %q", image)
	}

	return nil
}

func (c *container) tree() filecopy.FullTree { return filecopy.Dir(c.root) }
