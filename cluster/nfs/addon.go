package nfs

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/internal/base/cause"
	"github.com/clusterparts/clusterparts/cluster/internal/base/nfsoptions"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/poddir"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/raftstore"
)

const (
	// answerPatience is how long a server may take for a request without work, before it counts as hanging.
	answerPatience = 5 * time.Second
	// mountPatience bounds the wait for a mount from a server that has answered.
	mountPatience = time.Minute
)

// reasonFailedMount is Kubernetes' word for a volume that cannot be mounted.
const reasonFailedMount = "FailedMount"

// Addon returns the addon "nfs". Several nodes may share the returned value. Put the addon after one that runs
// containers: steps are undone in reverse, and a container that hangs on its server cannot be removed before that.
func Addon() cluster.Addon {
	return cluster.Addon{Name: "nfs", Open: func(n *cluster.Node) (cluster.Attachment, error) {
		cfg := n.Config()
		a := &addon{
			node:    n,
			cfg:     cfg,
			log:     cfg.Logger.With("addon", "nfs"),
			dir:     filepath.Join(cfg.Dir, "nfs"),
			pods:    poddir.Root(filepath.Join(cfg.Dir, "pods")),
			mounted: make(chan struct{}, 1),
		}

		return cluster.Attachment{
			Steps:  []runner.Step{{Name: "nfs", Prepare: cause.OfStep(cause.MountFailed, a.prepare), Undo: a.undo}},
			Run:    a.watchStoppingPods,
			Remove: a.removeAll,
		}, nil
	}}
}

type addon struct {
	node *cluster.Node
	cfg  cluster.Config
	log  *slog.Logger
	dir  string
	pods poddir.Root

	mounted  chan struct{} // there may be mounts to watch
	mounting chans.Locks   // by mount point, while the kernel works on its mount
}

// export is a volume that a pod needs.
type export struct {
	workload.NFS
	options []string

	name    string // for messages
	claim   string // the pod's claim that is bound to the volume; "" for one of the pod's own volumes
	mountAt string // the name of the mount point
}

func (a *addon) prepare(ctx context.Context, r *runner.Running) error {
	exports, err := a.listExports(ctx, &r.Pod)
	if err != nil || len(exports) == 0 {
		return err
	}

	if err := checkClient(); err != nil {
		return fmt.Errorf("volume %s: this node cannot mount NFS: %w", exports[0].name, err)
	}

	dir := a.directoryOf(&r.Pod)
	if err := dir.create(&r.Pod); err != nil {
		return fmt.Errorf("making the pod's mount points: %w", err)
	}

	chans.Signal(a.mounted)
	for _, e := range exports {
		target := dir.mountPoint(e.mountAt)
		if err := a.mountUnlessMounted(ctx, e, target); err != nil {
			// Another node would find the same server.
			err = fmt.Errorf("volume %s: mounting %s:%s: %w", e.name, e.Server, e.Path, err)
			return &runner.PodError{Reason: reasonFailedMount, Err: err}
		}

		if e.claim != "" {
			r.Volumes = withEntry(r.Volumes, e.claim, target)
		} else {
			r.VolumeDirs = withEntry(r.VolumeDirs, e.name, target)
		}
	}

	return nil
}

func withEntry(dirs map[string]string, name, dir string) map[string]string {
	own := map[string]string{}
	maps.Copy(own, dirs)
	own[name] = dir
	return own
}

func (a *addon) listExports(ctx context.Context, p *workload.Pod) (exports []export, _ error) {
	for _, v := range p.Volumes {
		if v.NFS != nil {
			exports = append(exports, export{NFS: *v.NFS, name: v.Name, mountAt: "volume-" + v.Name})
		}
	}

	for _, name := range p.Claims {
		claim, err := a.node.Share.Claims.Get(ctx, p.Namespace+"/"+name, raftstore.Local())
		if err != nil && !errors.Is(err, raftstore.ErrNotFound) {
			return nil, fmt.Errorf("reading the claim %s: %w", name, err)
		}
		if claim.Value.Status.Volume == "" {
			continue
		}

		// The node's last step refuses a pod whose volume cannot be read.
		row, _ := a.node.Share.PersistentVolumes.Get(ctx, claim.Value.Status.Volume, raftstore.Local())
		if v := row.Value; v.NFS != nil {
			exports = append(exports,
				export{NFS: *v.NFS, options: v.MountOptions, name: v.Name, claim: name, mountAt: "claim-" + name})
		}
	}

	return exports, nil
}

// mountUnlessMounted does not touch a mount that exists, so a pod is found again while its server hangs.
func (a *addon) mountUnlessMounted(ctx context.Context, e export, target string) error {
	if mounted, err := isMountPoint(target); mounted || err != nil {
		return err
	}

	options, err := nfsoptions.Parse(e.options)
	if err != nil {
		return fmt.Errorf("mountOptions %w", err)
	}
	options.ReadOnly = options.ReadOnly || e.ReadOnly

	found, err := a.findServer(ctx, e.Server, options)
	if err != nil {
		return err
	}

	if err := os.MkdirAll(target, 0o755); err != nil {
		return err
	}

	return a.mount(ctx, source{e.Server, found, e.Path, options, a.cfg.PodNetwork.NetNS}, target)
}

// mount leaves the kernel's call behind if that takes too long. At most one such call exists for each mount point.
func (a *addon) mount(ctx context.Context, from source, target string) error {
	if a.mounting.TryLock(target) != nil {
		return errors.New("the server has still not completed an earlier attempt")
	}

	ctx, cancel := context.WithTimeoutCause(ctx, mountPatience,
		fmt.Errorf("the server has not completed it within %v", mountPatience))
	defer cancel()

	type result struct {
		detached *os.File
		err      error
	}

	done := make(chan result)
	go func() {
		detached, err := from.open()
		select {
		case done <- result{detached, err}:
		case <-ctx.Done():
			detached.Close()
			a.mounting.Unlock(target)
		}
	}()

	select {
	case r := <-done:
		defer a.mounting.Unlock(target)
		if r.err != nil {
			return r.err
		}
		defer r.detached.Close()

		return attach(r.detached, target)
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// undo goes by the disk, since the claims may be gone.
func (a *addon) undo(ctx context.Context, p workload.Pod) error {
	if len(p.Volumes)+len(p.Claims) == 0 {
		return nil
	}
	return a.directoryOf(&p).remove(ctx, a.log)
}

func (a *addon) removeAll() (err error) {
	for _, dir := range a.listDirectories() {
		err = errors.Join(err, dir.remove(context.Background(), a.log))
	}
	return err
}
