package csi

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/internal/duty"
	"github.com/clusterparts/clusterparts/cluster/internal/poddir"
	"github.com/clusterparts/clusterparts/cluster/internal/timing"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/internal/validation"
	"github.com/clusterparts/clusterparts/membership"
	"github.com/clusterparts/clusterparts/raftstore/table"
	"github.com/clusterparts/clusterparts/scheduler"
	"golang.org/x/sync/errgroup"
)

// Config configures the addon on one node.
type Config struct {
	// Drivers lists the CSI drivers of this node. A driver may start after the node, also as a pod. Required.
	Drivers []Driver
	// Timeout bounds each call of a driver, which is then repeated. 1 s to 1 h; default 2 min.
	Timeout time.Duration
	// Dial connects to a socket. Default: as a Unix socket.
	Dial func(ctx context.Context, socket string) (net.Conn, error)
}

// Driver says where a driver listens. The driver must see the directory csi in cluster.Config.Dir under the same path
// as the node, and the node must see the driver's mounts there.
type Driver struct {
	// Socket is the path of the driver's Node service. Required.
	Socket string
	// ControllerSocket is the path of the driver's Controller service. Among the servers that have the driver, one is
	// elected to call that service. Default: Socket.
	ControllerSocket string
	// PerNode is for a driver whose Controller service knows only its own machine's disks. Each node then makes and
	// deletes its own volumes, and their pods stay there. The Controller service of a worker is called by a server that
	// has this Driver too.
	PerNode bool
	// Name is the name that the driver must report. A server needs Name to control a PerNode driver that runs only on
	// workers. Default: any.
	Name string
}

// Validate returns joined *clusterparts.FieldErrors for the fields that cluster.Open would refuse.
func (c Config) Validate() error { return c.defaultAndValidate() }

func (c *Config) defaultAndValidate() error {
	errs := validation.FieldErrors{Object: "csi.Config"}
	c.Drivers = slices.Clone(c.Drivers)
	if len(c.Drivers) == 0 {
		errs.Add("Drivers", "is required")
	}

	for i, d := range c.Drivers {
		if path := fmt.Sprintf("Drivers[%d].Socket", i); d.Socket == "" {
			errs.Add(path, "is required")
		} else if slices.ContainsFunc(c.Drivers[:i], func(other Driver) bool { return other.Socket == d.Socket }) {
			errs.Addf(path, "is %q again; must be unique", d.Socket)
		}
		if d.Name != "" && !isDriverName(d.Name) {
			errs.Addf(fmt.Sprintf("Drivers[%d].Name", i), "is %.80q; must be like disks.example.com", d.Name)
		}
	}

	c.Timeout = cmp.Or(c.Timeout, 2*time.Minute)
	if c.Timeout < time.Second || c.Timeout > time.Hour {
		errs.Addf("Timeout", "is %v; must be 1s to 1h", c.Timeout)
	}
	if c.Dial == nil {
		c.Dial = func(ctx context.Context, socket string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "unix", socket)
		}
	}

	return errs.Err()
}

func isDriverName(name string) bool {
	return (workload.PersistentVolume{Name: "a", Size: 1, Driver: name}).Validate() == nil
}

const addonName = "csi"

// Addon returns the addon "csi". Several nodes may share the returned value. While a driver answers, its node has the
// label workload.LabelCSIDriver with its name. The node also gets the driver's topology as labels, and its limit of
// volumes as a resource.
//
// The errors of cluster.Open are then joined *clusterparts.FieldErrors for cfg and for a server without gossip, and
// cluster.ErrNoStore.
func Addon(cfg Config) cluster.Addon {
	return cluster.Addon{Name: addonName, Open: func(n *cluster.Node) (cluster.Attachment, error) {
		own := n.Config()
		a := &addon{
			Config:    cfg,
			node:      n,
			log:       own.Logger.With("addon", "csi"),
			lease:     timing.For(own.Failover).Lease,
			dir:       filepath.Join(own.Dir, "csi"),
			pods:      poddir.Root(filepath.Join(own.Dir, "pods")),
			duties:    make([]duty.Duty, 2*len(cfg.Drivers)),
			plugins:   map[string]*plugin{},
			unmounted: make(chan struct{}, 1),
		}

		switch err := a.defaultAndValidate(); {
		case err != nil:
			return cluster.Attachment{}, err
		case n.KV == nil:
			return cluster.Attachment{}, fmt.Errorf("csi: %w", cluster.ErrNoStore)
		case n.Store != nil && n.Members == nil:
			return cluster.Attachment{}, &clusterparts.FieldError{
				Object: "cluster.Parts",
				Path:   "Gossip",
				Reason: "is required, since it has the node's labels",
			}
		}

		step := runner.Step{Name: "CSI volumes", Prepare: a.prepare, Undo: a.undo}
		attachment := cluster.Attachment{Run: a.run, Shutdown: a.shutdown, Steps: []runner.Step{step}}
		if n.Store == nil {
			attachment.Serve = a.lendSocket
		}

		return attachment, nil
	}}
}

type addon struct {
	Config
	node      *cluster.Node
	log       *slog.Logger
	lease     time.Duration
	dir       string
	pods      poddir.Root
	duties    []duty.Duty // two for each driver: its Controller service, and those of the workers
	unmounted chan struct{}

	locks chans.Locks // by volume

	mu       sync.Mutex
	plugins  map[string]*plugin // by name, once they have answered
	reported time.Time          // see reportFailure
}

func (a *addon) run(ctx context.Context) error {
	volumes, err := table.OpenCache(ctx,
		table.NewOn[workload.PersistentVolume](a.node.Share.KV, a.node.PersistentVolumes.Prefix()))
	if err != nil {
		return fmt.Errorf("reading the persistent volumes: %w", err)
	}
	defer volumes.Close()

	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return a.tendMounts(ctx, volumes) })
	for i, d := range a.Drivers {
		g.Go(func() error {
			a.repeatQuietly(ctx, d.Socket, func() error { return a.register(ctx, d) })
			return nil
		})

		if a.node.Store == nil {
			continue
		}
		if d.PerNode {
			g.Go(func() error {
				a.duties[2*i+1].Run(ctx, a.lease, a.log, "controlling the volumes of workers",
					func(ctx context.Context) error { return a.controlWorkers(ctx, d, volumes) })
				return nil
			})
		}

		g.Go(func() error {
			a.duties[2*i].Run(ctx, a.lease, a.log, "controlling volumes", func(ctx context.Context) error {
				return a.control(ctx, d, volumes)
			})
			return nil
		})
	}

	return g.Wait()
}

// repeatQuietly warns of each failure once, since a driver may well start after its node.
func (a *addon) repeatQuietly(ctx context.Context, socket string, loop func() error) {
	said := ""
	for wait := (retry.Backoff{First: 100 * time.Millisecond, Max: a.lease}); ; {
		if err := loop(); ctx.Err() == nil && err.Error() != said {
			said = err.Error()
			a.log.Warn("a CSI driver cannot be used", "socket", socket, "error", err)
		}
		if !retry.Sleep(ctx, wait.Next()) {
			return
		}
	}
}

// register offers a driver to the scheduler for as long as it answers. It always returns an error.
func (a *addon) register(ctx context.Context, d Driver) error {
	p, err := inspectPlugin(ctx, a.connect(d.Socket))
	if err != nil {
		return err
	}

	p.Driver = d
	if !isDriverName(p.name) {
		return fmt.Errorf("its name %.80q is invalid", p.name)
	} else if d.Name != "" && d.Name != p.name {
		return fmt.Errorf("its name is %s, and must be %s", p.name, d.Name)
	}

	a.mu.Lock()
	other := a.plugins[p.name]
	if other == nil || other.Socket == d.Socket {
		a.plugins[p.name], other = p, nil
	}
	a.mu.Unlock()

	if other != nil {
		return fmt.Errorf("the driver at %s has the name %s too", other.Socket, p.name)
	}

	err = a.node.SetAttributes(func(own *membership.Attributes) {
		labels := clusterparts.Labels{workload.LabelCSIDriver + p.name: "true"}
		maps.Copy(labels, own.Labels)
		maps.Copy(labels, p.topology)
		own.Labels = labels
		if p.maxVolumes > 0 {
			resources := map[string]int64{scheduler.AttachLimit + p.name: p.maxVolumes}
			maps.Copy(resources, own.Resources) // an operator's limit holds
			own.Resources = resources
		}
	})

	if err != nil {
		return fmt.Errorf("labelling the node: %w", err)
	}

	withdraw := func(own *membership.Attributes) {
		if ctx.Err() == nil {
			delete(own.Labels, workload.LabelCSIDriver+p.name)
		}
	}
	defer a.node.SetAttributes(withdraw) //nolint:errcheck // it fails only when the node is closed

	return a.probeUntilFailure(ctx, p.conn)
}

func (a *addon) probeUntilFailure(ctx context.Context, c connection) error {
	for retry.Sleep(ctx, a.lease) {
		if err := probe(ctx, c); err != nil {
			return err
		}
	}
	return ctx.Err()
}

func (a *addon) findPlugin(name string) (*plugin, error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if p := a.plugins[name]; p != nil {
		return p, nil
	}
	return nil, fmt.Errorf("the driver %s has not answered on this node", name)
}

// shutdown lets another node take the Controller services over at once.
func (a *addon) shutdown(ctx context.Context) (err error) {
	for i := range a.duties {
		if failure := a.duties[i].End(ctx); failure != nil {
			err = failure
		}
	}
	return err
}
