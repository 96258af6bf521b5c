package uninstall

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/clusterparts/clusterparts/cluster/internal/host/procfs"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/agent"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/poddir"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/podfiles"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/podnet"
	"github.com/clusterparts/clusterparts/cluster/runner/process"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// Stop ends all that a closed node has left running, as a restart of the machine would, and deletes no data. The node's
// directory can then be copied, and its disk unmounted. When the node is opened again, its pods start again.
//
// Stop calls Config.Steps, of which the first should be container.StopAll. A node with CSI drivers also needs
// csi.Uninstall there. The pods of cluster.Processes then get SIGTERM, and their grace period unless ctx ends sooner.
// Last, Stop removes the Secrets in memory, the node's mounts and loop devices, and the pod network. Stop ignores
// Config.Force, and can be called again after an error.
//
// After these errors Stop has changed nothing: *clusterparts.FieldError, [ErrRunning], [ErrNotNodeDir].
func Stop(ctx context.Context, cfg Config) error {
	cfg.Force = true // nothing is lost
	_, err := lookAndThen(ctx, cfg, (*removal).stop)
	return err
}

func (r *removal) stop(ctx context.Context) error {
	pods := poddir.Root(filepath.Join(r.dir.given, podsDir))
	if err := r.callSteps(ctx); err != nil {
		return err
	}

	// Otherwise the node would take the bare mount points for the volumes.
	published, _ := fs.Glob(os.DirFS(r.dir.path), "csi/*/pods/*/boot") // the pattern is valid
	for _, name := range published {
		if boot, _ := os.ReadFile(r.dir.join(name)); len(boot) > 0 {
			return errors.New("the node has volumes of CSI drivers; add csi.Uninstall to Config.Steps")
		}
	}

	var stopping errgroup.Group
	for _, p := range pods.ListProcesses() {
		stopping.Go(func() error { return stopProcess(ctx, p) })
	}
	if err := stopping.Wait(); err != nil {
		return err
	}
	process.KillOrphans(r.cfg.Node.Name, string(pods))

	// A disk that takes no writes is a reason to stop, so no failure keeps the other steps from being taken.
	errs := []error{agent.ForgetBoot(pods), r.dir.unmountOwn()}
	errs = append(errs, r.dir.removeEntry("loadbalancer")) // the addresses that a restart would announce at once
	if err := podfiles.RemoveSecrets(pods); err != nil {
		errs = append(errs, fmt.Errorf("removing the Secrets of the pods: %w", err))
	}
	if r.ownsNetwork {
		errs = append(errs, podnet.Uninstall(r.cfg.Node.PodNetwork.NetNS))
	}

	return errors.Join(errs...)
}

// stopProcess removes the record first, so that the next node does not take the exit for the result of the pod's work.
func stopProcess(ctx context.Context, p poddir.Process) error {
	running, err := os.FindProcess(p.PID)
	if err == nil {
		defer running.Release() //nolint:errcheck // it only closes a descriptor
		err = os.Remove(p.Record)
	}
	if err != nil {
		return fmt.Errorf("stopping process %d: %w", p.PID, err)
	}

	pod, _ := poddir.ReadRecord(p.PodDir) // then it has the default grace period
	ctx, cancel := context.WithTimeout(ctx, pod.GracePeriod())
	defer cancel()

	_ = running.Signal(syscall.SIGTERM) // it may have ended
	for procfs.ReadStat(p.PID).Start != "" {
		if !retry.Sleep(ctx, 10*time.Millisecond) {
			_ = running.Kill()
			break
		}
	}

	return nil
}
