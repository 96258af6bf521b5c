package csi

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/control/duty"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// A worker may not write a volume's handle, since it could name any disk. So a server that knows a driver to be PerNode
// calls the worker's sockets itself. A connection begins with one of these bytes, the length of the driver's name, and
// that name.
const (
	nodeService       = 'n'
	controllerService = 'c'
)

// lendSocket is the worker's side.
func (a *addon) lendSocket(ctx context.Context, _ string, c net.Conn) {
	var head [2]byte
	if _, err := io.ReadFull(c, head[:]); err != nil {
		return
	}

	name := make([]byte, head[1])
	if _, err := io.ReadFull(c, name); err != nil {
		return
	}

	p, err := a.findPlugin(string(name))
	if err != nil || !p.PerNode {
		return
	}

	path := p.Socket
	if head[0] == controllerService {
		path = cmp.Or(p.ControllerSocket, path)
	}

	socket, err := a.Dial(ctx, path)
	if err != nil {
		return // the server puts its failure into the volume's message
	}

	var copying sync.WaitGroup
	for _, ends := range [][2]net.Conn{{c, socket}, {socket, c}} {
		copying.Go(func() {
			_, _ = io.Copy(ends[0], ends[1])
			_, _ = c.Close(), socket.Close()
		})
	}

	copying.Wait()
}

func (a *addon) connectToWorker(worker, driver string, service byte) connection {
	return connection{timeout: a.Timeout, dial: func(ctx context.Context, _ string) (net.Conn, error) {
		c, err := a.node.DialAddon(ctx, worker, addonName)
		if err != nil {
			return nil, fmt.Errorf("calling worker %s: %w", worker, err)
		}
		if _, err := c.Write(append([]byte{service, byte(len(driver))}, driver...)); err != nil {
			_ = c.Close()
			return nil, fmt.Errorf("asking worker %s for the driver %s: %w", worker, driver, err)
		}
		return c, nil
	}}
}

// workersController controls the volumes that a PerNode driver has on workers, during one term.
type workersController struct {
	*addon
	driver    string
	volumes   *table.Cache[workload.PersistentVolume]
	fence     []raftstore.WriteOption
	rejoining schema.Rejoining

	busyMu sync.Mutex
	busy   map[string]int // by worker
}

// callsPerWorker keeps a worker that hangs from holding up the volumes of the others.
const callsPerWorker = 2

func (a *addon) controlWorkers(ctx context.Context, d Driver, volumes *table.Cache[workload.PersistentVolume]) error {
	for wait := (retry.Backoff{First: 50 * time.Millisecond, Max: a.lease}); d.Name == ""; {
		if !retry.Sleep(ctx, wait.Next()) {
			return ctx.Err()
		}
		d.Name = a.nameAtSocket(d.Socket)
	}

	return duty.Lead(ctx, a.node.Store, workload.Prefix+"csi-workers/"+d.Name, a.lease,
		func(ctx context.Context, held *raftstore.Held) error {
			w := &workersController{
				addon:   a,
				driver:  d.Name,
				volumes: volumes,
				fence:   []raftstore.WriteOption{raftstore.If(held.Fence())},
				busy:    map[string]int{},
			}

			return table.Reconcile(ctx, volumes, w.reconcileOnWorker, table.ReconcileConfig{
				Held:       held,
				Workers:    64,
				Rate:       200,
				MaxBackoff: 30 * time.Second,
				Logger:     a.log,
			})
		})
}

func (a *addon) nameAtSocket(socket string) string {
	a.mu.Lock()
	defer a.mu.Unlock()
	for name, p := range a.plugins {
		if p.Socket == socket {
			return name
		}
	}
	return ""
}

func (w *workersController) countCall(worker string, delta int) int {
	w.busyMu.Lock()
	defer w.busyMu.Unlock()
	w.busy[worker] += delta
	if w.busy[worker] == 0 {
		delete(w.busy, worker)
	}
	return w.busy[worker]
}

func (w *workersController) reconcileOnWorker(ctx context.Context, name string) (time.Duration, error) {
	row, _ := w.volumes.Get(name)
	v := row.Value

	c := &controller{
		addon:     w.addon,
		home:      v.Node,
		plugin:    &plugin{Driver: Driver{PerNode: true}, name: w.driver},
		volumes:   w.volumes,
		fence:     w.fence,
		rejoining: &w.rejoining,
	}
	if !c.isOwn(v) || c.nextCall(v) == nil {
		return 0, nil
	}

	home, err := w.findHome(ctx, v)
	switch {
	case err != nil:
		return 0, err
	case !home.Status.Worker || home.Status.State != cluster.Up: // either may change
		return w.lease, nil
	}
	defer w.countCall(home.Name, -1)

	if w.countCall(home.Name, 1) > callsPerWorker {
		return 250 * time.Millisecond, nil
	}

	c.home, c.conn = home.Name, w.connectToWorker(home.Name, w.driver, controllerService)
	c.plugin, err = inspectPlugin(ctx, w.connectToWorker(home.Name, w.driver, nodeService))
	if err == nil {
		c.plugin.name, c.plugin.PerNode = w.driver, true
		err = c.inspect(ctx)
	}

	if err != nil {
		err = fmt.Errorf("asking the driver on %s: %w", home.Name, err)
		return 0, cmp.Or(w.reportFailure(ctx, name, err, w.fence...), err)
	}

	return c.reconcile(ctx, name)
}

// findHome returns the node of a volume, or any worker that may have it, or zero.
func (w *workersController) findHome(
	ctx context.Context, v workload.PersistentVolume,
) (home cluster.NodeInfo, _ error) {
	if v.Node != "" {
		row, err := w.node.Nodes.Get(ctx, v.Node, raftstore.Local())
		return row.Value, ignoreNoRow(err)
	}

	candidates := 0
	for row, err := range w.node.Nodes.All(ctx, raftstore.Local()) {
		if err != nil {
			return home, err
		}
		if isOpenWorker(row.Value) && reaches(row.Value, v) {
			candidates++
			if rand.N(candidates) == 0 {
				home = row.Value
			}
		}
	}

	return home, nil
}

// isOpenWorker is false for one that is tainted or cordoned: it may be less trusted, and would get the provisioner's
// Secret.
func isOpenWorker(i cluster.NodeInfo) bool {
	n := i.ForScheduler()
	return i.Status.Worker && i.Status.State == cluster.Up && !n.Unschedulable && len(n.Taints) == 0
}
