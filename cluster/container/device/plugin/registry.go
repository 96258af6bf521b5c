package plugin

import (
	"context"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"sync"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	api "k8s.io/kubelet/pkg/apis/deviceplugin/v1beta1"

	"github.com/clusterparts/clusterparts/cluster/container/device"
)

// maxResources keeps a faulty plugin from filling the node's attributes: a worker may have 64 resources in all.
const maxResources = 32

// registry has the plugins that have registered at one socket.
type registry struct {
	api.UnimplementedRegistrationServer
	cfg Config
	log *slog.Logger

	watching sync.WaitGroup

	mu      sync.Mutex
	clients map[string]*client // the last for each resource, also if it has ended
}

func newRegistry(cfg Config, log *slog.Logger) *registry {
	return &registry{cfg: cfg, log: log, clients: map[string]*client{}}
}

// Register is the call of the kubelet's API.
func (r *registry) Register(ctx context.Context, request *api.RegisterRequest) (*api.Empty, error) {
	if err := r.register(ctx, request); err != nil {
		r.log.Warn("a device plugin is refused", "resource", fmt.Sprintf("%.80s", request.GetResourceName()),
			"error", err)
		return nil, status.Error(codes.FailedPrecondition, err.Error())
	}
	return &api.Empty{}, nil
}

func (r *registry) register(ctx context.Context, request *api.RegisterRequest) error {
	name, endpoint := request.GetResourceName(), request.GetEndpoint()
	if request.GetVersion() != api.Version {
		return fmt.Errorf("its version is %.40q; must be %s", request.GetVersion(), api.Version)
	}
	if err := (device.Resource{Name: name}).Validate(); err != nil {
		return err
	}

	socket := filepath.Join(r.cfg.Dir, endpoint)
	file, err := os.Lstat(socket) // a plugin may listen only after a moment
	isOtherFile := err == nil && file.Mode().Type() != fs.ModeSocket
	if !filepath.IsLocal(endpoint) || filepath.Base(socket) == socketName || isOtherFile {
		return fmt.Errorf("its endpoint is %.80q; must name its socket in %s", endpoint, r.cfg.Dir)
	}

	c, err := connect(ctx, socket, name, r.cfg.Timeout)
	if err != nil {
		return fmt.Errorf("connecting to %s: %w", socket, err)
	}

	if err := r.adopt(c); err != nil {
		c.close()
		return err
	}

	return nil
}

// adopt offers a plugin's resource. The plugin takes the place of an earlier one, which may be about to end.
func (r *registry) adopt(c *client) (err error) {
	r.mu.Lock()
	defer r.mu.Unlock()

	earlier := r.clients[c.name]
	if earlier != nil {
		earlier.close()
	} else if len(r.clients) == maxResources {
		return fmt.Errorf("the node has had plugins for %d resources, and takes no more", maxResources)
	}

	c.offer, err = r.cfg.Inventory.Add(c.describe())
	if err != nil {
		return err
	}

	r.clients[c.name] = c
	r.log.Info("a device plugin has registered", "resource", c.name)
	r.watching.Go(func() {
		defer c.close()
		err := c.watch(r.log)
		if !c.isClosed.Load() {
			r.log.Warn("a device plugin is gone, and its devices are not offered until it registers again",
				"resource", c.name, "error", err)
		}
	})

	return nil
}

// close is called after the last Register has returned.
func (r *registry) close() {
	for _, c := range r.clients {
		c.close()
	}
	r.watching.Wait()
}
