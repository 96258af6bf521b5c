package cluster

import (
	"context"
	"crypto/hkdf"
	"crypto/sha256"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/control/addonhost"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/runner/process"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/internal/validation"
	"github.com/clusterparts/clusterparts/raftstore"
)

// Addon is an optional feature of a node, in a package that only the feature's users import. The same Addon may be
// given to several nodes.
type Addon struct {
	// Name is unique among a node's addons: 1 to 32 lower-case letters, digits and underscores, a letter first.
	// Required.
	Name string
	// Open is called once by [Open], when the node's parts and tables exist and before the node has joined the cluster.
	// So Open must not wait for the cluster, or close the node. An error or a panic makes [Open] fail. Required.
	Open func(*Node) (Attachment, error)
	// RunImage is a runner that gets the pods with an Image, in place of Config.Run, and mounts their volumes. At most
	// one addon of a node may have RunImage. A pod that [Processes] has started earlier stays with Processes while the
	// pod runs. A pod is first probed once the runner has called HoldProbes and Started of runner.Agent, or after 3 s
	// without a call of HoldProbes. Once a node with such an addon has joined, the cluster places pods with an Image
	// only on such nodes: see Config.Waive. Default: Config.Run gets all pods.
	RunImage func(context.Context, Running) error
	// NewNetNS may make the network namespace of a pod with an Image, in the mode Namespaces, so that the pod's user
	// namespace can own it. NewNetNS returns a new, empty namespace, which the node connects and closes, or nil to
	// leave it to the node. NewNetNS is called before any Step, and again if the namespace has ended with the node
	// process. After an error or a panic the pod waits, as after that of a Step. Calls for different pods are
	// concurrent. NewNetNS needs RunImage. Default: the node makes all namespaces.
	NewNetNS func(context.Context, Running) (*os.File, error)
}

// Attachment is an addon on one node. Each field may be nil. A panic in one of the functions counts as an error, and
// does not stop the node.
type Attachment struct {
	// Run works until ctx ends, which happens when the node stops. If Run returns earlier or panics, the node logs that
	// and calls Run again, with backoff. Run must not call [Node.Close], which waits for Run.
	Run func(ctx context.Context) error
	// Controller runs while this node leads, like Config.Controllers.
	Controller workload.Controller
	// Steps prepare each pod of this node, after the node's own steps and the steps of earlier addons.
	Steps []runner.Step
	// WaitRevision is for an addon with a data plane. WaitRevision returns when the addon has reached a revision of the
	// store, or when ctx ends. After any other error, the node logs the error and calls WaitRevision again. Pods start
	// and stop only when all nodes have reached their change, and a node that joins is ready only when it has caught
	// up. Calls are concurrent.
	WaitRevision func(ctx context.Context, rev uint64) error
	// Serve gets each connection that a node makes with [Node.DialAddon]; from is that node's name. The connection is
	// closed when Serve returns, and when ctx ends because the node stops. Calls are concurrent.
	Serve func(ctx context.Context, from string, c net.Conn)
	// Tunnel carries the packets between the pods of different nodes.
	Tunnel *Tunnel
	// MetricsPort is a port at the node's addresses on which the addon serves metrics as a kubelet does. The node's row
	// has the port of the first such addon, and Kubernetes' API shows it to those who scrape. Default: none.
	MetricsPort uint16
	// ServeWorker is like Serve, for the connections that workers make to their server. A worker may be compromised:
	// only its name is verified.
	ServeWorker func(ctx context.Context, worker string, c net.Conn)
	// Stats returns a struct for [Stats].Addons. /metrics has the struct's fields as cluster_addon_NAME_…, by the rules
	// of package prom. Calls are concurrent, and may come after Close.
	Stats func() any
	// Room is for an addon that bounds all its pods together. Room returns the memory and the process IDs within that
	// bound, and how much of each is free; a size of 0 means no bound. The node keeps room there as it does on its
	// machine: see [PressureConfig]. Room is called about once a second, and must not block.
	Room func() Room
	// Cgroup is the cgroup in which the addon runs its pods, as a path from the root of the cgroups. If Cgroup or one
	// of its parents has a limit below the machine's memory, [Node.Summary] and [Node.MachineUsage] show the memory of
	// the cgroup with the lowest limit as the machine's. Only the first addon with a Cgroup counts. Default: none.
	Cgroup string
	// MeasurePod returns the Memory and the Processes that a pod holds, also between its runs, or the zero value for a
	// pod that is not the addon's. The node calls MeasurePod when it chooses a pod to evict, and when its free room
	// has changed much. MeasurePod must be safe for concurrent use.
	MeasurePod func(workload.Pod) runner.Usage
	// Dirs are the directories in which the addon keeps files for pods, such as images and writable layers. The node
	// keeps room on their file systems as on its own: see [PressureConfig].
	Dirs []string
	// Reclaim is called with one of Dirs while its file system is short of bytes or inodes, before a pod is evicted.
	// Reclaim deletes one piece of what no pod needs there, such as an image, and reports whether there was any. The
	// node calls it again if that was not enough.
	Reclaim func(ctx context.Context, dir string) (freed bool, err error)
	// HandOver is for an addon that keeps data of the cluster on servers. [Node.Leave] of a server calls HandOver
	// before and after the drain; a forced leave calls HandOver only after the drain. HandOver copies the data to
	// other servers, and describes the data that still exists only on this server, such as "the image app:1".
	// Such data, an error or a panic stops a leave that is not forced. So HandOver must delete nothing.
	HandOver func(ctx context.Context) (onlyHere []string, err error)
	// FindOnlyCopies is for the same addons as HandOver. [Node.Forget] calls FindOnlyCopies with the name of a server,
	// which is usually down. FindOnlyCopies describes the data of that server that no other running server has. Such
	// data, an error or a panic stops a Forget that is not forced. Calls are concurrent.
	FindOnlyCopies func(ctx context.Context, server string) (onlyThere []string, err error)
	// Shutdown is called as the first step of [Node.Shutdown], and by [Node.Leave] after the drain, while Run and the
	// cluster still work. The last addon is called first. An error or a panic is returned by the node's method.
	Shutdown func(ctx context.Context) error
	// DrainConnections lets the requests of an addon's clients finish. [Node.Shutdown] calls DrainConnections as its
	// last step before Close, also if it has found no majority, so the function must not use the cluster. [Node.Leave]
	// calls DrainConnections after the Shutdown of all addons. The last addon is called first. An error or a panic is
	// returned by the node's method.
	DrainConnections func(ctx context.Context) error
	// Close is called once, after Run and the runs of all pods have returned and before the node's parts close. The
	// last addon is called first. An error or a panic is returned by [Node.Close]. Only [LocalCluster.Close] calls the
	// Undo of Steps after Close.
	Close func() error
	// Remove frees what the addon keeps on the machine for the node's next start. Remove is called after Close, if the
	// node has left the cluster or has learned that it was forgotten. Remove may be called more than once. An error or
	// a panic is returned by [Node.Leave] or [Node.Close].
	Remove func() error
}

type attachedAddon struct {
	Attachment
	name    string
	running *sync.WaitGroup
}

func validateAddons(errs *validation.FieldErrors, addons []Addon) {
	for i, a := range addons {
		path := fmt.Sprintf("Addons[%d].", i)
		switch rest := strings.Trim(a.Name, "abcdefghijklmnopqrstuvwxyz0123456789_"); {
		case a.Name == "" || len(a.Name) > 32 || rest != "" || a.Name[0] < 'a':
			errs.Addf(path+"Name",
				"is %.40q; must be 1 to 32 lower-case letters, digits and underscores, a letter first", a.Name)
		case slices.ContainsFunc(addons[:i], func(other Addon) bool { return other.Name == a.Name }):
			errs.Addf(path+"Name", "is %q again; must be unique", a.Name)
		}

		if a.Open == nil {
			errs.Add(path+"Open", "is required")
		}
		if a.RunImage != nil && slices.ContainsFunc(addons[:i], runsImages) {
			errs.Add(path+"RunImage", "is set in an earlier addon too")
		}
		if a.NewNetNS != nil && a.RunImage == nil {
			errs.Add(path+"NewNetNS", "needs RunImage")
		}
	}
}

func runsImages(a Addon) bool { return a.RunImage != nil }

// newAddonsNetNS returns the network namespace that an addon makes for a pod, or nil.
func (w *wiring) newAddonsNetNS(ctx context.Context, r Running) (netNS *os.File, err error) {
	i := slices.IndexFunc(w.cfg.Addons, func(a Addon) bool { return a.NewNetNS != nil })
	if i < 0 || r.Image == "" {
		return nil, nil
	}

	err = retry.CatchPanic(func() (err error) {
		netNS, err = w.cfg.Addons[i].NewNetNS(ctx, r)
		return err
	})

	return netNS, err
}

// combineRunners returns the runner of all pods.
func combineRunners(others func(context.Context, Running) error, addons []Addon) func(context.Context, Running) error {
	i := slices.IndexFunc(addons, runsImages)
	if i < 0 {
		return others
	}

	images := addons[i].RunImage
	return func(ctx context.Context, r Running) error {
		if others != nil && r.Image == "" { // at once, since its time to hold the probes is short
			return others(ctx, r)
		}

		isProcess := process.Remains(r) // from before the node had the addon, which would start a container beside it
		switch {
		case others != nil && isProcess:
			return others(ctx, r)
		case isProcess:
			return process.Runner{}.Run(ctx, r)
		}

		return images(ctx, r)
	}
}

// attachedAddons may be called by a goroutine of one addon while the next is opened.
func (w *wiring) attachedAddons() []attachedAddon {
	if all := w.addons.Load(); all != nil {
		return *all
	}
	return nil
}

func (w *wiring) openAddons() error {
	for _, addon := range w.cfg.Addons {
		a := attachedAddon{name: addon.Name, running: new(sync.WaitGroup)}
		err := retry.CatchPanic(func() (err error) {
			a.Attachment, err = addon.Open(w.Node)
			return err
		})

		if err != nil {
			return fmt.Errorf("cluster: opening addon %s: %w", a.name, err)
		}

		w.guardAddon(&a)
		w.closers = append(w.closers, func() error { return w.closeAddon(a) })
		w.addons.Store(new(append(slices.Clip(w.attachedAddons()), a)))

		if err := w.attachTunnel(a.name, a.Tunnel); err != nil {
			return err
		}

		for i, step := range a.Steps {
			if step.Name == "" {
				return &clusterparts.FieldError{
					Object: "cluster.Attachment of " + a.name,
					Path:   fmt.Sprintf("Steps[%d].Name", i),
					Reason: "is required",
				}
			}
			if w.agent != nil {
				w.agent.AddStep(step)
			}
		}
	}

	if w.agent != nil {
		w.agent.AddStep(w.volumes.LastStep())
	}

	return nil
}

// guardAddon wraps the functions that are called from many places. An addon that fails to wait has not reached the
// revision.
func (w *wiring) guardAddon(a *attachedAddon) {
	if wait := a.WaitRevision; wait != nil {
		a.WaitRevision = func(ctx context.Context, rev uint64) error {
			for pause := (retry.Backoff{First: 100 * time.Millisecond, Max: w.timings.Lease}); ; {
				err := retry.CatchPanic(func() error { return wait(ctx, rev) })
				if err == nil || ctx.Err() != nil || w.ctx.Err() != nil {
					return err
				}
				w.log.Warn("an addon has failed to reach a revision", "addon", a.name, "error", err)
				pause.Wait(ctx)
			}
		}
	}

	if stats := a.Stats; stats != nil {
		a.Stats = func() (s any) {
			if err := retry.CatchPanic(func() error { s = stats(); return nil }); err != nil {
				w.log.Warn("an addon has no stats", "addon", a.name, "error", err)
			}
			return s
		}
	}
}

func (w *wiring) startAddons() {
	for _, a := range w.attachedAddons() {
		if a.Run != nil {
			a.running.Go(func() { w.repeatLoop(w.ctx, "addon "+a.name, a.Run) })
		}
	}
}

func (a attachedAddon) close() error {
	a.running.Wait()
	if a.Close == nil {
		return nil
	}
	if err := retry.CatchPanic(a.Close); err != nil {
		return fmt.Errorf("cluster: closing addon %s: %w", a.name, err)
	}
	return nil
}

func (w *wiring) config() Config {
	cfg := w.cfg
	cfg.Logger = w.log
	return cfg
}

func (w *wiring) shutDownAddons(ctx context.Context) (errs []error) {
	for _, a := range slices.Backward(w.attachedAddons()) {
		if a.Shutdown == nil {
			continue
		}
		if err := retry.CatchPanic(func() error { return a.Shutdown(ctx) }); err != nil {
			errs = append(errs, fmt.Errorf("cluster: shutting down addon %s: %w", a.name, err))
		}
	}
	return errs
}

// This file has what an addon with a data plane of its own needs of the node.

// DeriveKey returns 32 bytes that follow from the node's own key, Parts.SecretKey, and from a purpose such as an
// addon's name. An addon that encrypts a file with the result protects the file as well as the node protects Secrets.
// The result does not reveal the node's key, and needs no majority. DeriveKey returns nil on a node without a key, such
// as a worker.
func (n *Node) DeriveKey(purpose string) []byte { return n.wiring.deriveKey(purpose) }

func (w *wiring) deriveKey(purpose string) []byte {
	if len(w.parts.SecretKey) == 0 {
		return nil
	}

	// The sizes are valid.
	key, _ := hkdf.Key(sha256.New, w.parts.SecretKey, nil, "clusterparts addon key: "+purpose, 32)
	return key
}

// FetchNamespace is that of an addonhost.Node.
func (w *wiring) FetchNamespace(ctx context.Context, namespace string) error {
	if w.fetch == nil {
		return nil
	}

	fetched := w.fetch(namespace)
	if fetched == nil {
		return nil
	}

	select {
	case <-fetched:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// endAddons is for a node that leaves.
func (w *wiring) endAddons(ctx context.Context) []error {
	errs := w.shutDownAddons(ctx)
	return append(errs, w.drainAddonConnections(ctx))
}

func (w *wiring) drainAddonConnections(ctx context.Context) error {
	var errs []error
	for _, a := range slices.Backward(w.attachedAddons()) {
		if a.DrainConnections == nil {
			continue
		}
		if err := retry.CatchPanic(func() error { return a.DrainConnections(ctx) }); err != nil {
			errs = append(errs, fmt.Errorf("cluster: draining the connections of addon %s: %w", a.name, err))
		}
	}

	return errors.Join(errs...)
}

// closeAddon also cleans up after the addon of a node that was forgotten, since no later Open would.
func (w *wiring) closeAddon(a attachedAddon) error {
	err := a.close()
	if errors.Is(w.cause(), raftstore.ErrRemoved) {
		return errors.Join(err, a.remove())
	}
	return err
}

func (w *wiring) removeAddons() (err error) {
	for _, a := range slices.Backward(w.attachedAddons()) {
		err = errors.Join(err, a.remove())
	}
	return err
}

func (a attachedAddon) remove() error {
	if a.Remove == nil {
		return nil
	}
	if err := retry.CatchPanic(a.Remove); err != nil {
		return fmt.Errorf("cluster: removing what addon %s has left: %w", a.name, err)
	}
	return nil
}

// Internals is for this project's own addons. What it returns may change in any release.
func (n *Node) Internals() *addonhost.Host { return n.internals }
