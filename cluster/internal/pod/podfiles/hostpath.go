package podfiles

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/host/remotefs"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

var hostPathTypes = map[string]fs.FileMode{
	"DirectoryOrCreate": fs.ModeDir, "Directory": fs.ModeDir, "FileOrCreate": 0, "File": 0, "Socket": fs.ModeSocket,
	"CharDevice": fs.ModeDevice | fs.ModeCharDevice, "BlockDevice": fs.ModeDevice,
}

// resumePatience is how long a container that may be running waits for a hostPath, before it is taken back without.
const resumePatience = 2 * time.Second

// prepareHostPathOf lets no hostPath keep the node from a container that runs, and has its mounts already. The runner
// of containers checks again before it starts one.
func (f *Files) prepareHostPathOf(ctx context.Context, r *runner.Running, v workload.Volume) error {
	if !r.Resumed || !f.cfg.Isolates(&r.Pod) {
		return AwaitHostPath(ctx, v)
	}

	ctx, cancel := context.WithTimeout(ctx, resumePatience)
	defer cancel()

	if err := AwaitHostPath(ctx, v); err != nil {
		f.cfg.Logger.Warn("a hostPath is not usable for the next start of its pod", "pod", r.Key(), "path", v.HostPath,
			"error", err)
	}

	return nil
}

// AwaitHostPath is [PrepareHostPath], and returns when ctx ends if the path's mount hangs.
func AwaitHostPath(ctx context.Context, v workload.Volume) error {
	return remotefs.Call(ctx, v.HostPath, func() error { return PrepareHostPath(v) })
}

// PrepareHostPath checks what is at a volume's HostPath, or makes it.
func PrepareHostPath(v workload.Volume) error {
	info, err := os.Stat(v.HostPath)
	switch missing := errors.Is(err, fs.ErrNotExist); {
	case missing && (v.HostPathType == "" || v.HostPathType == "DirectoryOrCreate"):
		return os.MkdirAll(v.HostPath, 0o755)
	case missing && v.HostPathType == "FileOrCreate":
		return os.WriteFile(v.HostPath, nil, 0o644)
	case err == nil && v.HostPathType != "" && info.Mode().Type() != hostPathTypes[v.HostPathType]:
		return fmt.Errorf("%s is not of the type %s", v.HostPath, v.HostPathType)
	}

	return err
}
