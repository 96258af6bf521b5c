package csi

import (
	"context"
	"errors"
	"fmt"
	"net"
	"path"
	"time"

	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
	spec "github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
)

// connection dials for each call. Calls are rare and the socket is local; so a restarted driver is reached at once, and
// nothing is left to close.
type connection struct {
	dial    func(context.Context, string) (net.Conn, error)
	timeout time.Duration
}

func (a *addon) connect(socket string) connection {
	return connection{func(ctx context.Context, _ string) (net.Conn, error) { return a.Dial(ctx, socket) }, a.Timeout}
}

// Invoke's errors name the method, and keep their status.
func (c connection) Invoke(ctx context.Context, method string, request, reply any, opts ...grpc.CallOption) error {
	ctx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()

	client, err := grpc.NewClient("passthrough:///localhost", grpc.WithContextDialer(c.dial),
		grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		return err
	}
	defer client.Close()

	if err := client.Invoke(ctx, method, request, reply, opts...); err != nil {
		return fmt.Errorf("%s: %w", path.Base(method), err)
	}

	return nil
}

func (connection) NewStream(context.Context, *grpc.StreamDesc, string, ...grpc.CallOption) (grpc.ClientStream, error) {
	return nil, errors.ErrUnsupported
}

// ignoreMissing is for calls that undo: of a volume that does not exist, nothing is left to undo.
func ignoreMissing(err error) error {
	if status.Code(err) == codes.NotFound {
		return nil
	}
	return err
}

// plugin is a driver's Node service. It does not change.
type plugin struct {
	Driver
	conn         connection
	node         spec.NodeClient
	name, nodeID string
	topology     map[string]string
	maxVolumes   int64
	can          map[spec.NodeServiceCapability_RPC_Type]bool
	isRegistered bool // it has come through Config.KubeletDir
}

func probe(ctx context.Context, c connection) error {
	reply, err := spec.NewIdentityClient(c).Probe(ctx, &spec.ProbeRequest{})
	if err == nil && reply.GetReady() != nil && !reply.GetReady().GetValue() {
		return errors.New("it is not ready")
	}
	return err
}

func askName(ctx context.Context, c connection) (string, error) {
	if err := probe(ctx, c); err != nil {
		return "", err
	}
	info, err := spec.NewIdentityClient(c).GetPluginInfo(ctx, &spec.GetPluginInfoRequest{})
	return info.GetName(), err
}

func inspectPlugin(ctx context.Context, c connection) (*plugin, error) {
	name, err := askName(ctx, c)
	if err != nil {
		return nil, err
	}
	return inspectNode(ctx, c, name)
}

func inspectNode(ctx context.Context, c connection, name string) (*plugin, error) {
	p := &plugin{conn: c, node: spec.NewNodeClient(c), name: name, can: map[spec.NodeServiceCapability_RPC_Type]bool{}}
	info, err := p.node.NodeGetInfo(ctx, &spec.NodeGetInfoRequest{})
	if err != nil {
		return nil, err
	}

	p.nodeID = info.GetNodeId()
	p.topology = info.GetAccessibleTopology().GetSegments()

	p.maxVolumes = info.GetMaxVolumesPerNode()
	if p.nodeID == "" {
		return nil, errors.New("NodeGetInfo has no node_id")
	}

	abilities, err := p.node.NodeGetCapabilities(ctx, &spec.NodeGetCapabilitiesRequest{})
	for _, ability := range abilities.GetCapabilities() {
		p.can[ability.GetRpc().GetType()] = true
	}

	return p, err
}

func (p *plugin) capability(v workload.PersistentVolume) *spec.VolumeCapability {
	return capabilityOf(v, p.can[spec.NodeServiceCapability_RPC_SINGLE_NODE_MULTI_WRITER])
}

// capabilityOf says how a volume is used. countsWriters is whether the service knows the modes that tell one pod from
// several.
func capabilityOf(v workload.PersistentVolume, countsWriters bool) *spec.VolumeCapability {
	mode := spec.VolumeCapability_AccessMode_SINGLE_NODE_WRITER
	switch modes := v.Status.Modes; {
	case modes&workload.ReadWriteMany != 0:
		mode = spec.VolumeCapability_AccessMode_MULTI_NODE_MULTI_WRITER
	case modes == workload.ReadOnlyMany:
		mode = spec.VolumeCapability_AccessMode_MULTI_NODE_READER_ONLY
	case countsWriters && modes == workload.ReadWriteOncePod:
		mode = spec.VolumeCapability_AccessMode_SINGLE_NODE_SINGLE_WRITER
	case countsWriters:
		mode = spec.VolumeCapability_AccessMode_SINGLE_NODE_MULTI_WRITER
	}

	return &spec.VolumeCapability{
		AccessMode: &spec.VolumeCapability_AccessMode{Mode: mode},
		AccessType: &spec.VolumeCapability_Mount{
			Mount: &spec.VolumeCapability_MountVolume{FsType: v.FSType, MountFlags: v.MountOptions},
		},
	}
}

// isReadOnly includes readers on many nodes, where a write would corrupt what the others read.
func isReadOnly(v workload.PersistentVolume) bool {
	return v.ReadOnly || v.Status.Modes == workload.ReadOnlyMany
}

func (a *addon) readSecret(
	ctx context.Context, v workload.PersistentVolume, use string,
) (values map[string]string, err error) {
	if key := v.Secrets[use]; key != "" {
		row, err := a.node.Share.Secrets.Get(ctx, key, raftstore.Local())
		if err != nil {
			//nolint:errorlint // the volume is not what is missing
			return nil, fmt.Errorf("reading the Secret %s: %v", key, err)
		}
		values = map[string]string{}
		for name, value := range row.Value.Data {
			values[name] = string(value)
		}
	}

	return values, nil
}
