package plugin

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"net"
	"os"
	"path"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/credentials/insecure"
	api "k8s.io/kubelet/pkg/apis/deviceplugin/v1beta1"

	"github.com/clusterparts/clusterparts/cluster/container/device"
	"github.com/clusterparts/clusterparts/internal/validation"
)

// client is the connection to one plugin.
type client struct {
	name     string // of its resource
	timeout  time.Duration
	conn     *grpc.ClientConn
	plugin   api.DevicePluginClient
	options  *api.DevicePluginOptions
	offer    *device.Offer // nil until it is adopted
	isClosed atomic.Bool
}

func connect(ctx context.Context, socket, name string, timeout time.Duration) (*client, error) {
	dial := func(ctx context.Context, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", socket)
	}
	pauses := backoff.Config{BaseDelay: 50 * time.Millisecond, Multiplier: 2, MaxDelay: time.Second}

	conn, err := grpc.NewClient("passthrough:///localhost",
		grpc.WithContextDialer(dial),
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithConnectParams(grpc.ConnectParams{Backoff: pauses, MinConnectTimeout: timeout}))
	if err != nil {
		return nil, err
	}

	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	// As the kubelet does, this ignores the options of the registration.
	c := &client{name: name, timeout: timeout, conn: conn, plugin: api.NewDevicePluginClient(conn)}
	c.options, err = c.plugin.GetDevicePluginOptions(ctx, &api.Empty{}, grpc.WaitForReady(true))
	if err != nil {
		c.close()
		return nil, fmt.Errorf("GetDevicePluginOptions: %w", err)
	}

	return c, nil
}

// close ends watch and all calls. It may be called any number of times.
func (c *client) close() {
	c.isClosed.Store(true)
	if c.offer != nil {
		c.offer.Withdraw()
	}
	c.conn.Close()
}

func (c *client) describe() device.Resource {
	r := device.Resource{Name: c.name, Allocate: c.allocate}
	if c.options.GetGetPreferredAllocationAvailable() {
		r.Prefer = c.prefer
	}
	if c.options.GetPreStartRequired() {
		r.PreStart = c.preStart
	}
	return r
}

// watch passes on each list of devices, until the plugin or the connection ends.
func (c *client) watch(log *slog.Logger) error {
	lists, err := c.plugin.ListAndWatch(context.Background(), &api.Empty{})
	if err != nil {
		return fmt.Errorf("ListAndWatch: %w", err)
	}

	faults := validation.NewRejections(log, "a device plugin's list is invalid, and none of its devices is offered")
	for {
		list, err := lists.Recv()
		if err != nil {
			return fmt.Errorf("ListAndWatch: %w", err)
		}

		if err := faults.Record(c.name, c.offer.Update(convertDevices(list))); err != nil {
			_ = c.offer.Update(nil) // which is valid
		}
	}
}

// convertDevices counts a device that is listed twice once, and as healthy only if both entries say so.
func convertDevices(list *api.ListAndWatchResponse) (devices []device.Device) {
	positions := map[string]int{}
	for _, listed := range list.GetDevices() {
		i, isRepeated := positions[listed.GetID()]
		if !isRepeated {
			i = len(devices)
			positions[listed.GetID()] = i
			devices = append(devices, device.Device{ID: listed.GetID()})
		}

		if listed.GetHealth() != api.Healthy {
			devices[i].Unhealthy = true
		}
	}

	return devices
}

func (c *client) prefer(ctx context.Context, available, required []string, count int) ([]string, error) {
	ctx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()

	request := &api.ContainerPreferredAllocationRequest{
		AvailableDeviceIDs:   available,
		MustIncludeDeviceIDs: required,
		AllocationSize:       int32(count),
	}
	reply, err := c.plugin.GetPreferredAllocation(ctx,
		&api.PreferredAllocationRequest{ContainerRequests: []*api.ContainerPreferredAllocationRequest{request}})
	if err != nil {
		return nil, fmt.Errorf("the plugin's GetPreferredAllocation: %w", err)
	}

	if len(reply.GetContainerResponses()) == 0 { // it has no preference
		return nil, nil
	}

	return reply.GetContainerResponses()[0].GetDeviceIDs(), nil
}

func (c *client) allocate(ctx context.Context, ids []string) (device.Edits, error) {
	ctx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()

	request := &api.AllocateRequest{ContainerRequests: []*api.ContainerAllocateRequest{{DevicesIds: ids}}}
	reply, err := c.plugin.Allocate(ctx, request)
	if err != nil {
		return device.Edits{}, fmt.Errorf("the plugin's Allocate: %w", err)
	}

	if count := len(reply.GetContainerResponses()); count != 1 {
		return device.Edits{}, fmt.Errorf("the plugin's Allocate has answered for %d containers, and not for 1", count)
	}

	edits := convertAllocation(reply.GetContainerResponses()[0])
	if err := edits.Validate(); err != nil {
		return device.Edits{}, fmt.Errorf("the answer of the plugin's Allocate: %w", err)
	}

	return edits, makeHostPaths(edits.Mounts)
}

// makeHostPaths makes a directory for each source that is missing. Plugins count on that, since containerd does it.
func makeHostPaths(mounts []device.Mount) error {
	for _, m := range mounts {
		if _, err := os.Lstat(m.HostPath); !errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err := os.MkdirAll(m.HostPath, 0o755); err != nil {
			return fmt.Errorf("making the source of the plugin's mount at %s: %w", m.Path, err)
		}
	}

	return nil
}

// cdiAnnotations begins the keys by which older plugins name CDI devices.
const cdiAnnotations = "cdi.k8s.io/"

// convertAllocation drops other annotations, as containerd does by default. OCI runtimes take orders from some.
func convertAllocation(reply *api.ContainerAllocateResponse) device.Edits {
	edits := device.Edits{Env: reply.GetEnvs()}
	for _, d := range reply.GetDevices() {
		edits.Nodes = append(edits.Nodes, device.Node{
			Path:     path.Join("/", d.GetContainerPath()),
			HostPath: d.GetHostPath(),
			Access:   d.GetPermissions(),
		})
	}

	for _, m := range reply.GetMounts() {
		edits.Mounts = append(edits.Mounts, device.Mount{
			Path:     path.Join("/", m.GetContainerPath()),
			HostPath: m.GetHostPath(),
			ReadOnly: m.GetReadOnly(),
		})
	}

	for _, d := range reply.GetCdiDevices() {
		edits.CDI = append(edits.CDI, d.GetName())
	}
	for _, key := range slices.Sorted(maps.Keys(reply.GetAnnotations())) {
		if strings.HasPrefix(key, cdiAnnotations) {
			edits.CDI = append(edits.CDI, strings.Split(reply.GetAnnotations()[key], ",")...)
		}
	}

	return edits
}

func (c *client) preStart(ctx context.Context, ids []string) error {
	ctx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()

	if _, err := c.plugin.PreStartContainer(ctx, &api.PreStartContainerRequest{DevicesIds: ids}); err != nil {
		return fmt.Errorf("the plugin's PreStartContainer: %w", err)
	}

	return nil
}
