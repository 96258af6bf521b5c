package csi_test

import (
	"context"
	"crypto/sha256"
	"fmt"
	"maps"
	"os"
	"path"
	"path/filepath"
	"reflect"
	"strings"
	"sync"
	"testing"

	"github.com/clusterparts/clusterparts/cluster"
	spec "github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const (
	driverName = "disks.example.com"
	zoneKey    = "topology.example.com/zone"
)

// array is the storage behind a driver. It fails the test for each call that the specification does not allow at that
// point.
type array struct {
	t   *testing.T
	dir string

	cannotAttach, growsOffline, perNode bool
	storesOnDisk                        bool // the nodes' stores are, so that they can be restored
	servers, workers                    []string
	run                                 func(context.Context, cluster.Running) error
	appliesGroup                        bool // it has VOLUME_MOUNT_GROUP
	onlyOnWorkers                       bool // the driver runs
	expectsInvalidRequests              bool
	controllers                         []string          // the nodes whose Controller service is used; default: all
	secret                              string            // if not empty, each call that takes secrets must have it
	zones                               map[string]string // by node
	mount                               func(source, target string) error
	unmount                             func(target string) error

	mu    sync.Mutex
	disks map[string]*disk // by id
	calls []string         // those that change something
	// fault decides for each such call whether it fails, and whether it takes effect all the same.
	fault  func(method string) (code codes.Code, takesEffect bool)
	called func(node, method string)
	hangs  string // the method that does not return until its caller gives up
}

type disk struct {
	zone, home   string
	size, fsSize int64
	attached     map[string]bool            // by node
	staged       map[string]string          // by node: the path
	published    map[string]map[string]bool // by node and path
}

func newArray(t *testing.T) *array {
	return &array{
		t:       t,
		servers: nodeNames,
		dir:     t.TempDir(),
		disks:   map[string]*disk{},
		mount:   os.Symlink,
		unmount: os.Remove,
		run:     logRun,
	}
}

func (a *array) locked(f func()) {
	a.mu.Lock()
	defer a.mu.Unlock()
	f()
}

// require is called under mu.
func (a *array) require(holds bool, format string, args ...any) {
	if !holds {
		a.t.Errorf("the driver finds that %s, after %q",
			fmt.Sprintf(format, args...), a.calls[max(0, len(a.calls)-12):])
	}
}

// driver is the array's program on one node.
type driver struct {
	spec.UnimplementedIdentityServer
	spec.UnimplementedControllerServer
	spec.UnimplementedNodeServer
	*array
	node string
}

func (a *array) newServer(node string) *grpc.Server {
	d := &driver{array: a, node: node}
	s := grpc.NewServer(grpc.UnaryInterceptor(d.intercept))
	spec.RegisterIdentityServer(s, d)
	spec.RegisterControllerServer(s, d)
	spec.RegisterNodeServer(s, d)
	return s
}

func (d *driver) intercept(
	ctx context.Context, request any, info *grpc.UnaryServerInfo, handle grpc.UnaryHandler,
) (any, error) {
	d.mu.Lock()
	defer d.mu.Unlock()

	method := path.Base(info.FullMethod)
	of, hasID := request.(interface{ GetVolumeId() string })
	if !hasID && method != "CreateVolume" {
		return handle(ctx, request)
	}

	d.calls = append(d.calls, method)
	if d.called != nil {
		d.called(d.node, method)
	}

	if r, takes := request.(interface{ GetSecrets() map[string]string }); takes {
		d.require(r.GetSecrets()["key"] == d.secret, "%s has the secrets %v", method, r.GetSecrets())
	}

	if err := d.checkRequest(method, request); err != nil {
		d.require(d.expectsInvalidRequests, "%s is refused: %v", method, err)
		return nil, err
	}

	if hasID && d.perNode && d.disks[of.GetVolumeId()] != nil {
		d.require(d.disks[of.GetVolumeId()].home == d.node, "%s is called on %s", method, d.node)
	}

	if method == d.hangs {
		d.mu.Unlock()
		<-ctx.Done()
		d.mu.Lock()
		return nil, ctx.Err()
	}

	if d.fault != nil {
		if code, takesEffect := d.fault(method); code != codes.OK {
			if takesEffect {
				handle(ctx, request)
			}
			return nil, status.Errorf(code, "planted fault in request %d", len(d.calls))
		}
	}

	return handle(ctx, request)
}

// requiredFields are by method, besides the VolumeId.
var requiredFields = map[string][]string{
	"CreateVolume":               {"Name", "VolumeCapabilities"},
	"ValidateVolumeCapabilities": {"VolumeCapabilities"},
	"ControllerPublishVolume":    {"NodeId", "VolumeCapability"},
	"ControllerExpandVolume":     {"CapacityRange"},
	"NodeStageVolume":            {"StagingTargetPath", "VolumeCapability"},
	"NodeUnstageVolume":          {"StagingTargetPath"},
	"NodePublishVolume":          {"TargetPath", "VolumeCapability"},
	"NodeUnpublishVolume":        {"TargetPath"},
	"NodeExpandVolume":           {"VolumePath"},
}

// checkRequest returns the error that the specification has for a request that is wrong in itself.
func (d *driver) checkRequest(method string, request any) error {
	fields := reflect.ValueOf(request).Elem()
	for _, name := range append([]string{"VolumeId"}, requiredFields[method]...) {
		if field := fields.FieldByName(name); field.IsValid() && field.IsZero() {
			return status.Error(codes.InvalidArgument, name+" is required")
		}
	}

	switch r := request.(type) {
	case *spec.DeleteVolumeRequest:
		return nil
	case *spec.CreateVolumeRequest:
		if v := d.disks[diskID(r.GetName())]; v != nil && v.size < r.GetCapacityRange().GetRequiredBytes() {
			return status.Error(codes.AlreadyExists, "it has another size")
		}
		return nil
	case *spec.ControllerPublishVolumeRequest:
		if !strings.HasPrefix(r.GetNodeId(), "id-") {
			return status.Error(codes.NotFound, "no such node")
		}
	}

	if d.disks[fields.FieldByName("VolumeId").String()] == nil && method != "ControllerUnpublishVolume" {
		return status.Error(codes.NotFound, "no such volume")
	}

	return nil
}

func (*driver) ValidateVolumeCapabilities(
	_ context.Context, r *spec.ValidateVolumeCapabilitiesRequest,
) (*spec.ValidateVolumeCapabilitiesResponse, error) {
	return &spec.ValidateVolumeCapabilitiesResponse{
		Confirmed: &spec.ValidateVolumeCapabilitiesResponse_Confirmed{VolumeCapabilities: r.GetVolumeCapabilities()},
	}, nil
}

func (*driver) Probe(context.Context, *spec.ProbeRequest) (*spec.ProbeResponse, error) {
	return &spec.ProbeResponse{}, nil
}

func (*driver) GetPluginInfo(context.Context, *spec.GetPluginInfoRequest) (*spec.GetPluginInfoResponse, error) {
	return &spec.GetPluginInfoResponse{Name: driverName, VendorVersion: "1"}, nil
}

func (d *driver) GetPluginCapabilities(
	context.Context, *spec.GetPluginCapabilitiesRequest,
) (*spec.GetPluginCapabilitiesResponse, error) {
	growth := spec.PluginCapability_VolumeExpansion_ONLINE
	if d.growsOffline {
		growth = spec.PluginCapability_VolumeExpansion_OFFLINE
	}

	all := []*spec.PluginCapability{
		{
			Type: &spec.PluginCapability_VolumeExpansion_{
				VolumeExpansion: &spec.PluginCapability_VolumeExpansion{Type: growth},
			},
		},
	}

	for _, s := range []spec.PluginCapability_Service_Type{
		spec.PluginCapability_Service_CONTROLLER_SERVICE,
		spec.PluginCapability_Service_VOLUME_ACCESSIBILITY_CONSTRAINTS,
	} {
		all = append(all, &spec.PluginCapability{
			Type: &spec.PluginCapability_Service_{Service: &spec.PluginCapability_Service{Type: s}},
		})
	}

	return &spec.GetPluginCapabilitiesResponse{Capabilities: all}, nil
}

func (d *driver) ControllerGetCapabilities(
	context.Context, *spec.ControllerGetCapabilitiesRequest,
) (*spec.ControllerGetCapabilitiesResponse, error) {
	types := []spec.ControllerServiceCapability_RPC_Type{
		spec.ControllerServiceCapability_RPC_CREATE_DELETE_VOLUME, spec.ControllerServiceCapability_RPC_EXPAND_VOLUME,
	}
	if !d.cannotAttach {
		types = append(types, spec.ControllerServiceCapability_RPC_PUBLISH_UNPUBLISH_VOLUME)
	}

	reply := &spec.ControllerGetCapabilitiesResponse{}
	for _, t := range types {
		reply.Capabilities = append(reply.Capabilities, &spec.ControllerServiceCapability{
			Type: &spec.ControllerServiceCapability_Rpc{Rpc: &spec.ControllerServiceCapability_RPC{Type: t}},
		})
	}

	return reply, nil
}

func (d *driver) NodeGetCapabilities(
	context.Context, *spec.NodeGetCapabilitiesRequest,
) (*spec.NodeGetCapabilitiesResponse, error) {
	abilities := []spec.NodeServiceCapability_RPC_Type{
		spec.NodeServiceCapability_RPC_STAGE_UNSTAGE_VOLUME, spec.NodeServiceCapability_RPC_EXPAND_VOLUME,
	}
	if d.appliesGroup {
		abilities = append(abilities, spec.NodeServiceCapability_RPC_VOLUME_MOUNT_GROUP)
	}

	reply := &spec.NodeGetCapabilitiesResponse{}
	for _, t := range abilities {
		reply.Capabilities = append(reply.Capabilities, &spec.NodeServiceCapability{
			Type: &spec.NodeServiceCapability_Rpc{Rpc: &spec.NodeServiceCapability_RPC{Type: t}},
		})
	}
	return reply, nil
}

// diskID has at most 128 bytes, as a name may.
func diskID(name string) string { return fmt.Sprintf("id-%.8x", sha256.Sum256([]byte(name))) }

func topologyOf(zone string) *spec.Topology {
	return &spec.Topology{Segments: map[string]string{zoneKey: "zone" + zone}}
}

func (d *driver) NodeGetInfo(context.Context, *spec.NodeGetInfoRequest) (*spec.NodeGetInfoResponse, error) {
	return &spec.NodeGetInfoResponse{
		NodeId:             "id-" + d.node,
		AccessibleTopology: topologyOf(d.zones[d.node]),
		MaxVolumesPerNode:  3,
	}, nil
}

func (d *driver) CreateVolume(_ context.Context, r *spec.CreateVolumeRequest) (*spec.CreateVolumeResponse, error) {
	id, zones := diskID(r.GetName()), r.GetAccessibilityRequirements().GetPreferred()
	if d.expectsInvalidRequests { // a client need not name any
		zones = append(zones, topologyOf(d.zones[d.node]))
	}

	// Some drivers build a volume's path from its claim's name. Without the name, all claims would share one path.
	parameters := maps.Clone(r.GetParameters())
	for _, key := range []string{"pv/name", "pvc/name", "pvc/namespace"} {
		key = "csi.storage.k8s.io/" + key
		d.require(parameters[key] != "" || d.node == "" || d.expectsInvalidRequests, "%s is missing in %v", key, r)
		delete(parameters, key)
	}

	delete(parameters, "type")
	d.require(len(zones) > 0 && len(parameters) == 0, "it is asked for %v", r)

	if d.disks[id] == nil {
		size := r.GetCapacityRange().GetRequiredBytes()
		d.disks[id] = &disk{
			zone: zones[0].GetSegments()[zoneKey][len("zone"):], home: d.node, size: size, fsSize: size,
			attached: map[string]bool{}, staged: map[string]string{}, published: map[string]map[string]bool{},
		}
	}

	made := &spec.Volume{
		VolumeId:           id,
		CapacityBytes:      d.disks[id].size,
		VolumeContext:      map[string]string{"of": id},
		AccessibleTopology: []*spec.Topology{topologyOf(d.disks[id].zone)},
	}

	return &spec.CreateVolumeResponse{Volume: made}, os.MkdirAll(filepath.Join(d.dir, id), 0o755)
}

func (d *driver) DeleteVolume(_ context.Context, r *spec.DeleteVolumeRequest) (*spec.DeleteVolumeResponse, error) {
	if v := d.disks[r.GetVolumeId()]; v != nil {
		d.require(len(v.attached) == 0, "a volume is deleted while it is attached to %v", v.attached)
	}
	delete(d.disks, r.GetVolumeId())
	return &spec.DeleteVolumeResponse{}, os.RemoveAll(filepath.Join(d.dir, r.GetVolumeId()))
}

func isForOneNode(c *spec.VolumeCapability) bool {
	return c.GetAccessMode().GetMode() == spec.VolumeCapability_AccessMode_SINGLE_NODE_WRITER
}

func (d *driver) ControllerPublishVolume(
	_ context.Context, r *spec.ControllerPublishVolumeRequest,
) (*spec.ControllerPublishVolumeResponse, error) {
	v, node := d.disks[r.GetVolumeId()], r.GetNodeId()[len("id-"):]
	v.attached[node] = true
	d.require(len(v.attached) == 1 || !isForOneNode(r.GetVolumeCapability()), "a volume is attached to %v", v.attached)
	d.require(v.zone == d.zones[node], "a volume of zone %s is attached to %s", v.zone, node)
	return &spec.ControllerPublishVolumeResponse{PublishContext: map[string]string{"device": node}}, nil
}

func (d *driver) ControllerUnpublishVolume(
	_ context.Context, r *spec.ControllerUnpublishVolumeRequest,
) (*spec.ControllerUnpublishVolumeResponse, error) {
	v, node := d.disks[r.GetVolumeId()], r.GetNodeId()[len("id-"):]
	if v == nil {
		d.require(d.expectsInvalidRequests, "a volume is detached after it was deleted")
	} else {
		delete(v.attached, node)
		if v.staged[node] != "" {
			d.calls = append(d.calls, "forced")
		}
	}

	return &spec.ControllerUnpublishVolumeResponse{}, nil
}

func (d *driver) ControllerExpandVolume(
	_ context.Context, r *spec.ControllerExpandVolumeRequest,
) (*spec.ControllerExpandVolumeResponse, error) {
	v := d.disks[r.GetVolumeId()]
	d.require(!d.growsOffline || len(v.attached) == 0, "an attached volume is grown")
	v.size = r.GetCapacityRange().GetRequiredBytes()
	return &spec.ControllerExpandVolumeResponse{CapacityBytes: v.size, NodeExpansionRequired: true}, nil
}

func (d *driver) NodeStageVolume(
	_ context.Context, r *spec.NodeStageVolumeRequest,
) (*spec.NodeStageVolumeResponse, error) {
	v := d.disks[r.GetVolumeId()]
	_, err := os.Stat(r.GetStagingTargetPath())
	d.require(err == nil && r.GetVolumeContext()["of"] == r.GetVolumeId(), "it is asked for %v: %v", r, err)
	d.require(d.cannotAttach || v.attached[d.node] && r.GetPublishContext()["device"] == d.node,
		"%s stages what is not attached", d.node)
	v.staged[d.node] = r.GetStagingTargetPath()
	d.require(!d.cannotAttach || len(v.staged) == 1 || !isForOneNode(r.GetVolumeCapability()),
		"a volume is staged on %v", v.staged)
	return &spec.NodeStageVolumeResponse{}, nil
}

func (d *driver) NodeUnstageVolume(
	_ context.Context, r *spec.NodeUnstageVolumeRequest,
) (*spec.NodeUnstageVolumeResponse, error) {
	v := d.disks[r.GetVolumeId()]
	d.require(len(v.published[d.node]) == 0, "%s unstages what is published", d.node)
	delete(v.staged, d.node)
	return &spec.NodeUnstageVolumeResponse{}, nil
}

func (d *driver) NodePublishVolume(
	_ context.Context, r *spec.NodePublishVolumeRequest,
) (*spec.NodePublishVolumeResponse, error) {
	v := d.disks[r.GetVolumeId()]
	d.require(v.staged[d.node] == r.GetStagingTargetPath(), "%s publishes what is not staged", d.node)
	if v.published[d.node][r.GetTargetPath()] {
		return &spec.NodePublishVolumeResponse{}, nil
	}
	if v.published[d.node] == nil {
		v.published[d.node] = map[string]bool{}
	}

	v.published[d.node][r.GetTargetPath()] = true
	return &spec.NodePublishVolumeResponse{}, d.mount(filepath.Join(d.dir, r.GetVolumeId()), r.GetTargetPath())
}

func (d *driver) NodeUnpublishVolume(
	_ context.Context, r *spec.NodeUnpublishVolumeRequest,
) (_ *spec.NodeUnpublishVolumeResponse, err error) {
	if paths := d.disks[r.GetVolumeId()].published[d.node]; paths[r.GetTargetPath()] {
		delete(paths, r.GetTargetPath())
		err = d.unmount(r.GetTargetPath())
	}
	return &spec.NodeUnpublishVolumeResponse{}, err
}

func (d *driver) NodeExpandVolume(
	_ context.Context, r *spec.NodeExpandVolumeRequest,
) (*spec.NodeExpandVolumeResponse, error) {
	v := d.disks[r.GetVolumeId()]
	d.require(v.published[d.node][r.GetVolumePath()], "%s grows what is not published", d.node)
	v.fsSize = v.size
	return &spec.NodeExpandVolumeResponse{}, nil
}
