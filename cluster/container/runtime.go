package container

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"sync"
	"sync/atomic"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/container/image"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/crilog"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// ErrNoMain is the error of [Open] in a program that has not called [Main].
var ErrNoMain = errors.New("container: call container.Main() first of all in main, or in TestMain")

// ErrMoved is the error of [Open], or of the addon, if a directory that all pods share was copied or replaced while
// containers used it. The pods would lose what they have written since. The error's text says where each pod has its
// volumes. Call [StopAll], and then copy the volumes again. A single volume that was replaced gives the node the
// warning state.VolumeReplaced instead.
var ErrMoved = errors.New("the files of pods were moved while their containers were running")

// afterMain is nil before Main, and then has why containers cannot run, if so.
var afterMain atomic.Pointer[error]

// Main must be the first call in the program's main function, before flags are parsed or anything is opened. The
// container supervisor is a second process of this program, in which Main does not return. So the program's package
// initialisers also run in the supervisor, and in the process that each of a session's calls for files starts.
//
// For an ordinary user, Main starts the program again as the root of a user namespace, with that user's IDs from
// /etc/subuid if newuidmap is installed. Main returns in that second process. The first process passes signals on, and
// exits with the status of the second.
func Main() {
	if afterMain.Load() == nil {
		afterMain.Store(new(enterMain()))
	}
}

// Runtime runs pods as containers. A Runtime is safe for concurrent use, and may serve several nodes of one program.
type Runtime struct {
	machine machine
	images  *image.Store
	dir     fs.FileInfo
	logDir  string
	logger  *slog.Logger
	dirs    []string // see cluster.Attachment

	life  context.Context // ends with Close
	end   context.CancelCauseFunc
	close func() error

	mu    sync.Mutex
	calls sync.WaitGroup // added to under mu, while life lasts
}

// sizedPod is a whole pod with the size that is in force.
type sizedPod = atomic.Pointer[workload.Pod]

// machine is the part that needs Linux.
type machine interface {
	runContainer(ctx context.Context, whole *sizedPod, r runner.Running, admit func(keeperID string) error) error
	resizePod(ctx context.Context, whole *sizedPod, p workload.Pod) error
	newNetNS(ctx context.Context, r runner.Running) (*os.File, error)
	releasePod(ctx context.Context, p workload.Pod) error
	removePodFiles(ctx context.Context, p workload.Pod, how runner.Removal) error
	room() cluster.Room
	size() (memory int64, podsCgroup string)
	measurePod(p workload.Pod) runner.Usage
	reclaim(ctx context.Context, dir string) (freed bool, err error)
	checkMoved() error
	checkNodeDir(dir string) error
	relinkKeptPods(nodeDir string) error
	backgroundWork(node *cluster.Node) func(context.Context) error
	stats() Stats
	close() error
}

// Stats holds the state of a [Runtime], and its counters since Open.
type Stats struct {
	Running      int    // containers, of the pods that nodes have asked for
	Starts       uint64 // of containers
	FailedStarts uint64 // starts that the OCI runtime or the kernel refused
	OOMKills     uint64 // containers that ended for lack of memory
	KeeperStarts uint64 // of the container supervisor; more than 1 means that a supervisor has died
	Images       image.Stats

	// KeeperOutdated means that the container supervisor still runs a previous binary. A drain replaces it.
	KeeperOutdated bool
	// KeeperTooOld means that the outdated supervisor lacks a feature, so that no container starts.
	KeeperTooOld bool
}

// Open prepares a directory, and finds the containers that an earlier Runtime has left there. Open needs no OCI
// runtime: while none is installed, a pod's status says what to install. A supervisor that runs another program
// goes on with this one.
//
// Errors: *clusterparts.FieldError, ErrNoMain, ErrMoved, the errors of image.Open; image.ErrLocked if another Runtime
// has Dir; os.ErrPermission for an ordinary user who may not make a user namespace; errors.ErrUnsupported on other
// systems than Linux.
func Open(cfg Config) (*Runtime, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}

	if err := cfg.makePathsAbsolute(); err != nil {
		return nil, err
	}

	if obstacle := afterMain.Load(); obstacle == nil {
		return nil, ErrNoMain
	} else if *obstacle != nil {
		return nil, fmt.Errorf("container: %w", *obstacle)
	}

	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}

	rt := &Runtime{logDir: cfg.LogDir, logger: cfg.Logger}
	rt.life, rt.end = context.WithCancelCause(context.Background())

	var err error
	rt.machine, rt.images, err = openMachine(rt.life, cfg)
	if err != nil {
		rt.end(err)
		return nil, fmt.Errorf("container: %w", err)
	}

	rt.dir, _ = os.Stat(cfg.Dir) // it has just been opened
	rt.dirs = []string{cfg.Dir, rt.images.Dir()}
	if cfg.LogDir != "" {
		rt.dirs = append(rt.dirs, crilog.PodsDir(cfg.LogDir))
	}

	rt.close = sync.OnceValue(func() error {
		rt.mu.Lock()
		rt.end(clusterparts.ErrClosed)
		rt.mu.Unlock()
		rt.calls.Wait()
		return rt.machine.close()
	})

	return rt, nil
}

// Addon returns the addon by which a node gives its pods with an Image to this Runtime. Close the node before the
// Runtime.
func (rt *Runtime) Addon() cluster.Addon {
	return cluster.Addon{
		Name:     "containers",
		RunImage: rt.Run,
		NewNetNS: rt.newNetNS,
		Open: func(node *cluster.Node) (cluster.Attachment, error) {
			if nodes, err := os.Stat(node.Config().Dir); err == nil && os.SameFile(nodes, rt.dir) {
				// Each would remove the other's pods.
				return cluster.Attachment{}, &clusterparts.FieldError{
					Object: "container.Config",
					Path:   "Dir",
					Reason: "is the node's; use a directory within that",
				}
			}

			if err := rt.machine.checkNodeDir(node.Config().Dir); err != nil {
				return cluster.Attachment{}, err
			}
			if err := rt.machine.relinkKeptPods(node.Config().Dir); err != nil { // no sweep takes those files
				rt.logger.Warn("the kept files of a pod are not linked to the node's directory yet", "error", err)
			}

			memory, podsCgroup := rt.machine.size()
			if err := offerRoom(node, rt.machine.room(), memory); err != nil {
				return cluster.Attachment{}, err
			}

			rt.prepareLogDir(node)

			return cluster.Attachment{
				Run:        rt.machine.backgroundWork(node),
				Steps:      []runner.Step{{Name: "containers", Undo: rt.releasePod, RemoveFiles: rt.removePodFiles}},
				Stats:      func() any { return rt.Stats() },
				Room:       rt.machine.room,
				Cgroup:     podsCgroup,
				MeasurePod: rt.machine.measurePod,
				Dirs:       rt.dirs,
				Reclaim:    rt.reclaim,
			}, rt.Err()
		},
	}
}

// Run is the runner that [Runtime.Addon] gives to a node. Call Run from a runner of your own to choose or change pods
// first. The namespaces and volumes that a pod's containers share are then freed some seconds after the pod's
// directory. A user namespace that the node has not learnt of through the addon does not own the pod's network, so
// NET_ADMIN has no effect in it.
//
// The error of a container that fails has the methods ExitCode() int and ExitReason() string. The reason is
// "OOMKilled", "StartError" (with 128), "ContainerStatusUnknown" (with 137, if its supervisor had died) or empty; with
// KeepFiles also, with 255, "FilesLost", or "Rebooted" or "Terminated" if its machine or its node was stopped,
// and with 137, "DiskFailed".
//
// A container whose image, volumes or runtime are missing has not failed: it waits, and its status says for what.
// The error has a *runner.PodError if the fault is the pod's own.
func (rt *Runtime) Run(ctx context.Context, r runner.Running) error {
	if r.Agent == nil {
		return &clusterparts.FieldError{Object: "container.Runtime", Path: "Running", Reason: "must come from a node"}
	}
	if r.RejectPrograms != nil {
		return r.RejectPrograms(ctx)
	}

	whole := new(sizedPod)
	whole.Store(&r.Pod)
	r.ResizePodWith(func(ctx context.Context, p workload.Pod) error {
		return rt.whileOpen(func() error { return rt.machine.resizePod(ctx, whole, p) })
	})

	for {
		lost, err := rt.runUntilMemoryIsLost(ctx, r, whole)
		if !lost || ctx.Err() != nil {
			return err
		}
		r.Logger.Warn("a pod's memory volumes were lost with the keeper, and its init containers run again",
			"pod", r.Key())
		r.Agent.(initRepeater).RepeatInit() // with another Agent nothing counts as lost
	}
}

// runContainer runs r, which is one container of the pod whole.
func (rt *Runtime) runContainer(
	ctx context.Context, whole *sizedPod, r runner.Running, admit func(keeperID string) error,
) error {
	r.Agent.HoldProbes()
	r.Agent.IgnoresNetwork()
	err := rt.whileOpen(func() error { return rt.machine.runContainer(ctx, whole, r, admit) })
	switch {
	case !errors.Is(err, clusterparts.ErrClosed):
		return err
	case detaches(ctx, r):
		return runner.ErrDetached
	}
	return waiting(fmt.Errorf("container: the Runtime is closed: %w", err))
}

func (rt *Runtime) reclaim(ctx context.Context, dir string) (freed bool, err error) {
	err = rt.whileOpen(func() (err error) {
		freed, err = rt.machine.reclaim(ctx, dir)
		return err
	})
	return freed, err
}

func (rt *Runtime) newNetNS(ctx context.Context, r runner.Running) (netNS *os.File, err error) {
	err = rt.whileOpen(func() error {
		netNS, err = rt.machine.newNetNS(ctx, r)
		return err
	})
	return netNS, err
}

func (rt *Runtime) whileOpen(call func() error) error {
	rt.mu.Lock()
	err := rt.Err()
	if err == nil {
		rt.calls.Add(1)
		defer rt.calls.Done()
	}
	rt.mu.Unlock()

	if err != nil {
		return err
	}

	return call()
}

func detaches(ctx context.Context, r runner.Running) bool {
	return !r.AtMostOne && errors.Is(context.Cause(ctx), runner.ErrNodeClosed)
}

// CheckMoved returns the [ErrMoved] with which the next [Open] would fail, or nil. CheckMoved is cheap while no
// container has started or ended, and no directory has changed. After Close it returns clusterparts.ErrClosed.
func (rt *Runtime) CheckMoved() error { return rt.whileOpen(rt.machine.checkMoved) }

// Images returns the store of images, for instance to import one.
func (rt *Runtime) Images() *image.Store { return rt.images }

// Stats returns a copy of the Runtime's counters.
func (rt *Runtime) Stats() Stats { return rt.machine.stats() }

// Close detaches from the containers, which run on unless their pods have AtMostOne. The supervisor exits if no pod is
// left.
func (rt *Runtime) Close() error { return rt.close() }

// Done is closed when Close has been called.
func (rt *Runtime) Done() <-chan struct{} { return rt.life.Done() }

// Err returns nil, or clusterparts.ErrClosed once Close has been called.
func (rt *Runtime) Err() error { return context.Cause(rt.life) }

// waiting marks an error after which the node tries again, whatever the pod's Restart says.
func waiting(err error) error { return waitError{err} }

type waitError struct{ error }

func (e waitError) Unwrap() []error { return []error{e.error, runner.ErrWaiting} }

func (rt *Runtime) releasePod(ctx context.Context, p workload.Pod) error {
	if p.Image == "" {
		return nil
	}
	return rt.whileOpen(func() error { return rt.machine.releasePod(ctx, p) })
}

func (rt *Runtime) removePodFiles(ctx context.Context, p workload.Pod, how runner.Removal) error {
	if p.Image == "" {
		return nil
	}
	return rt.whileOpen(func() error { return rt.machine.removePodFiles(ctx, p, how) })
}
