package csi

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"net"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/internal/base/cause"
	"github.com/clusterparts/clusterparts/cluster/internal/base/timing"
	"github.com/clusterparts/clusterparts/cluster/internal/control/duty"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/poddir"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/state"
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
	// Drivers lists the CSI drivers of this node that run without Kubernetes' sidecars. A driver may start after the
	// node, also as a pod. Required without KubeletDir.
	Drivers []Driver
	// KubeletDir is the absolute path of the directory in which drivers register themselves as with a kubelet, and
	// mount their volumes. Their manifests expect /var/lib/kubelet. Such drivers bring their sidecars, which need an
	// API server. The addon makes the directory. On a node that runs images, the addon also mounts the directory on
	// itself unless it is on a shared mount. If the directory is that of a kubelet or of another node, or is
	// cluster.Config.Dir itself, the addon logs a warning and leaves it alone. Default: no driver can register.
	KubeletDir string
	// Tokens returns the tokens that a driver's workload.CSIDriver asks of a pod, as the driver gets them. Use
	// DriverTokens of package cluster/apiserver/podtoken. Calls are concurrent. Default: such a pod does not start.
	Tokens func(ctx context.Context, n *cluster.Node, pod workload.Pod, driver string) (string, error)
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
	if len(c.Drivers) == 0 && c.KubeletDir == "" {
		errs.Add("Drivers", "is required")
	}
	if dir := filepath.Clean(c.KubeletDir); c.KubeletDir != "" && (!filepath.IsAbs(dir) || filepath.Dir(dir) == dir) {
		errs.Addf("KubeletDir", "is %q; must be an absolute path below the root", c.KubeletDir)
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

	if c.Dial == nil { // to another Dial, a socket's name need not be a path
		for i := range c.Drivers {
			resolveSocket(&errs, fmt.Sprintf("Drivers[%d].Socket", i), &c.Drivers[i].Socket)
			resolveSocket(&errs, fmt.Sprintf("Drivers[%d].ControllerSocket", i), &c.Drivers[i].ControllerSocket)
		}

		c.Dial = func(ctx context.Context, socket string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "unix", socket)
		}
	}

	return errs.Err()
}

// resolveSocket makes the path of a socket absolute, unless the socket is abstract or could then not be dialed.
func resolveSocket(errs *validation.FieldErrors, field string, socket *string) {
	const maxSocketPath = 103 // bytes, on macOS; Linux has a few more

	absolute := *socket
	errs.MakeAbsolute(field, &absolute)
	if !strings.HasPrefix(*socket, "@") && len(absolute) <= maxSocketPath {
		*socket = absolute
	}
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

			kubelet:      kubeletDir(cfg.KubeletDir),
			announced:    map[string]state.NodeDriver{},
			departed:     map[string]*plugin{},
			waiting:      map[string]bool{},
			republishers: map[string]map[string]func(context.Context) error{},
		}

		switch err := a.defaultAndValidate(); {
		case err != nil:
			return cluster.Attachment{}, err
		case n.KV == nil:
			return cluster.Attachment{}, fmt.Errorf("csi: %w", cluster.ErrNoStore)
		case n.Store != nil && n.Members == nil && len(cfg.Drivers) > 0:
			return cluster.Attachment{}, &clusterparts.FieldError{
				Object: "cluster.Parts",
				Path:   "Gossip",
				Reason: "is required, since it has the node's labels",
			}
		}

		step := runner.Step{Name: "CSI volumes", Prepare: cause.OfStep(cause.MountFailed, a.prepare), Undo: a.undo}
		attachment := cluster.Attachment{Run: a.run, Shutdown: a.shutdown, Steps: []runner.Step{step}}
		if n.Store == nil {
			attachment.Serve = a.lendSocket
		}

		attachment.Remove = a.openKubeletDir(own.Dir)
		return attachment, nil
	}}
}

// openKubeletDir precedes all pods, since those of drivers mount the directory. It returns what gives the directory up
// again, or nil.
func (a *addon) openKubeletDir(nodeDir string) (release func() error) {
	if a.kubelet == "" {
		a.unusable = errors.New("it has no directory for that")
		return nil
	}

	owner, err := filepath.Abs(nodeDir)
	if err == nil {
		err = a.kubelet.claim(owner)
	}
	if err != nil {
		a.unusable = fmt.Errorf("it cannot use %s: %w", a.kubelet, err)
		a.log.Warn("no CSI driver can register with this node", "dir", a.KubeletDir, "error", err)
		return nil
	}

	if slices.ContainsFunc(a.node.Config().Addons, runsImages) { // only containers have mounts of their own
		a.shareKubeletDir()
	}

	return func() error { return a.kubelet.release(owner) }
}

func runsImages(a cluster.Addon) bool { return a.RunImage != nil }

// shareKubeletDir says nothing on a node that may not mount, since no driver could either.
func (a *addon) shareKubeletDir() {
	if err := shareMounts(a.KubeletDir); err != nil && !errors.Is(err, fs.ErrPermission) {
		a.log.Warn("the mounts of CSI drivers will not reach this node", "dir", a.KubeletDir, "error", err)
	}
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

	kubelet  kubeletDir
	unusable error // why no driver can register, or nil

	locks chans.Locks // by volume, or by the file of an inline one

	announcing sync.Mutex // held across the change of the node's attributes, so that the last change is the latest
	announced  map[string]state.NodeDriver

	mu           sync.Mutex
	plugins      map[string]*plugin                                // of Drivers, by name, once they have answered
	registered   []*plugin                                         // in the order in which they came
	departed     map[string]*plugin                                // by name: the last one that was registered
	reported     time.Time                                         // see reportFailure
	waiting      map[string]bool                                   // the pods that have waited for a registration
	republishers map[string]map[string]func(context.Context) error // by pod and volume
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
	if a.unusable == nil {
		g.Go(func() error { return a.watchRegistry(ctx) })
		g.Go(func() error { return a.republishAll(ctx) })
	}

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

	if err := a.announce(p.name); err != nil { // the driver may have registered too
		return fmt.Errorf("withdrawing its registration: %w", err)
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
	if p := cmp.Or(a.plugins[name], a.listRegistered()[name], a.departed[name]); p != nil {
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
