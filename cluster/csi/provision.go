package csi

import (
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore/table"
	"github.com/clusterparts/clusterparts/scheduler"
	spec "github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// reservedPrefix begins the parameters of a class that are not for the driver.
const reservedPrefix = "csi.storage.k8s.io/"

func isReserved(key string) bool { return strings.HasPrefix(key, reservedPrefix) }

// secretUses are those of a volume's Secrets. A class's Secret without a use serves each that has none of its own.
var secretUses = []string{
	"provisioner", "controller-publish", "controller-expand", "node-stage", "node-publish", "node-expand",
}

// applyParameters moves the reserved parameters of a volume that is yet to be made into its fields, and adds the
// parameters that name the volume and its claim. Some drivers build a volume's path from those.
func applyParameters(v workload.PersistentVolume) (workload.PersistentVolume, error) {
	given := v.Attributes
	namespace, claim, _ := strings.Cut(v.Status.Claim, "/")
	expand := strings.NewReplacer("${pv.name}", v.Name, "${pvc.namespace}", namespace, "${pvc.name}", claim).Replace

	v.Secrets = map[string]string{}
	v.Attributes = map[string]string{
		reservedPrefix + "pv/name":       v.Name,
		reservedPrefix + "pvc/name":      claim,
		reservedPrefix + "pvc/namespace": namespace,
	}

	anyUse := ""
	for _, key := range slices.Sorted(maps.Keys(given)) {
		name, reserved := strings.CutPrefix(key, reservedPrefix)
		prefix, isSecret := strings.CutSuffix(strings.TrimSuffix(name, "space"), "secret-name")
		secret := given[reservedPrefix+prefix+"secret-namespace"] + "/" + given[reservedPrefix+prefix+"secret-name"]

		switch use := strings.TrimSuffix(prefix, "-"); {
		case !reserved:
			v.Attributes[key] = given[key]
		case name == "fstype":
			v.FSType = given[key]
		case !isSecret:
			return v, fmt.Errorf("its class has the unknown parameter %s", key)
		case use == "":
			anyUse = expand(secret)
		case use != "controller-modify": // no volume is modified here
			v.Secrets[use] = expand(secret)
		}
	}

	for _, use := range secretUses {
		if v.Secrets[use] == "" && anyUse != "" {
			v.Secrets[use] = anyUse
		}
	}

	return v, v.Validate()
}

// create also makes a volume that is to be deleted, since an earlier call may have made it, and only the answer has its
// handle.
func (c *controller) create(ctx context.Context, v workload.PersistentVolume) error {
	v, refusal := applyParameters(v)
	if !c.can[spec.ControllerServiceCapability_RPC_CREATE_DELETE_VOLUME] {
		refusal = errors.New("its driver makes no volumes")
	}

	var request *spec.CreateVolumeRequest
	if refusal == nil {
		var err error
		request, err = c.planCreate(ctx, v)
		if err != nil && v.Status.Requested { // an earlier call may have made the volume
			return err
		}
		refusal = err
	}

	var made *spec.Volume
	if refusal == nil {
		var err error
		made, err = c.callCreate(ctx, v, request)
		if isRefusal(err) {
			refusal = err
		} else if err != nil {
			return err
		}
	}

	if refusal != nil {
		if v.Status.Phase == workload.VolumeDeleting && len(v.Status.Attachments) == 0 {
			_, refusal = c.node.PersistentVolumes.Release(ctx, v.Name, c.fence...)
		}
		return refusal
	}

	return c.store(ctx, v, func(stored *workload.PersistentVolume) {
		stored.Handle, stored.Status.Requested = made.GetVolumeId(), false
		stored.Attributes = made.GetVolumeContext()
		stored.FSType = v.FSType
		stored.Secrets = v.Secrets

		stored.Status.Size = max(made.GetCapacityBytes(), v.Size)
		if !c.plugin.PerNode {
			stored.Node = ""
		}

		if terms := termsOf(made.GetAccessibleTopology()); len(terms) > 0 {
			stored.Nodes = terms
		}
	})
}

// isRefusal reports whether the driver has said that it has made nothing.
func isRefusal(err error) bool {
	return slices.Contains([]codes.Code{
		codes.InvalidArgument, codes.OutOfRange, codes.ResourceExhausted, codes.Unimplemented,
	}, status.Code(err))
}

func (c *controller) planCreate(
	ctx context.Context, v workload.PersistentVolume,
) (_ *spec.CreateVolumeRequest, err error) {
	request := &spec.CreateVolumeRequest{
		Name: v.Name, CapacityRange: &spec.CapacityRange{RequiredBytes: v.Size}, Parameters: v.Attributes,
		VolumeCapabilities: []*spec.VolumeCapability{c.capability(v)},
	}

	request.Secrets, err = c.readSecret(ctx, v, "provisioner")
	if err != nil {
		return nil, err
	}

	if c.hasTopology && len(c.plugin.topology) > 0 {
		request.AccessibilityRequirements, err = c.findTopologies(ctx, v)
		if err != nil {
			return nil, err
		}
	}

	return request, nil
}

func (c *controller) callCreate(
	ctx context.Context, v workload.PersistentVolume, request *spec.CreateVolumeRequest,
) (*spec.Volume, error) {
	_, err := c.node.PersistentVolumes.Report(ctx, v.Name, func(v *workload.PersistentVolume) error {
		v.Status.Requested = true
		return nil
	}, c.fence...)
	if err != nil {
		return nil, fmt.Errorf("noting that its driver is asked: %w", err)
	}

	reply, err := c.client.CreateVolume(ctx, request)
	if err == nil && reply.GetVolume().GetVolumeId() == "" {
		err = errors.New("CreateVolume has returned no volume_id")
	}

	return reply.GetVolume(), err
}

// findTopologies returns those of the nodes that may have the volume: the one of its first pod, or else all that its
// class allows.
func (c *controller) findTopologies(
	ctx context.Context, v workload.PersistentVolume,
) (*spec.TopologyRequirement, error) {
	var all []*spec.Topology
	nodes := c.node.Nodes.All(ctx)
	if v.Node != "" { // there may be thousands
		nodes = func(yield func(table.Row[cluster.NodeInfo], error) bool) { yield(c.node.Nodes.Get(ctx, v.Node)) }
	}

	for row, err := range nodes {
		if ignoreNoRow(err) != nil {
			return nil, err
		}

		labels, segments := row.Value.AllLabels(), map[string]string{}
		for key := range c.plugin.topology {
			if value, has := labels[key]; has {
				segments[key] = value
			}
		}

		isKnown := slices.ContainsFunc(all, func(t *spec.Topology) bool {
			return maps.Equal(t.GetSegments(), segments)
		})

		if err == nil && len(segments) > 0 && !isKnown && reaches(row.Value, v) {
			all = append(all, &spec.Topology{Segments: segments})
		}
	}

	switch {
	case len(all) > 0:
		return &spec.TopologyRequirement{Requisite: all, Preferred: rotateTopologies(all, v.Status.Claim)}, nil
	case v.Status.Phase == workload.VolumeDeleting:
		return nil, nil
	}

	return nil, errors.New("no node that may have it has the driver")
}

// rotateTopologies spreads volumes, since most drivers take the first that is preferred. The claims of a StatefulSet
// take turns by their ordinals, and the claims of one of its pods get the same.
func rotateTopologies(all []*spec.Topology, claimKey string) []*spec.Topology {
	all = slices.SortedFunc(slices.Values(all), func(a, b *spec.Topology) int {
		return strings.Compare(fmt.Sprint(a.GetSegments()), fmt.Sprint(b.GetSegments())) // fmt sorts the keys
	})

	_, name, _ := strings.Cut(claimKey, "/")
	words := strings.Split(name, "-")
	ordinal, err := strconv.ParseUint(words[len(words)-1], 10, 32)
	if err == nil && len(words) > 1 {
		name = words[len(words)-2] // the end of the set's name
	} else {
		ordinal = 0
	}

	first := (uint64(crc32.ChecksumIEEE([]byte(name))) + ordinal) % uint64(len(all))
	return slices.Concat(all[first:], all[:first])
}

func reaches(node cluster.NodeInfo, v workload.PersistentVolume) bool {
	labels := node.AllLabels()
	return slices.ContainsFunc(v.ForScheduler().Nodes, func(t scheduler.NodeTerm) bool {
		return t.Matches(node.Name, labels)
	})
}

func termsOf(topologies []*spec.Topology) (terms []scheduler.NodeTerm) {
	for _, t := range topologies {
		var term scheduler.NodeTerm
		for _, key := range slices.Sorted(maps.Keys(t.GetSegments())) {
			term.Labels = append(term.Labels, clusterparts.Requirement{
				Key:      key,
				Operator: clusterparts.OpIn,
				Values:   []string{t.GetSegments()[key]},
			})
		}

		if len(term.Labels) > 0 {
			terms = append(terms, term)
		}
	}

	return terms
}

// adopt makes a volume of a PerNode driver that of the driver's node, if it may be and no other node is quicker.
func (c *controller) adopt(ctx context.Context, v workload.PersistentVolume) (tried bool, err error) {
	self, err := c.node.Nodes.Get(ctx, c.home)
	if err != nil || !reaches(self.Value, v) {
		return false, err
	}
	return true, c.store(ctx, v, func(v *workload.PersistentVolume) {
		if v.Node == "" {
			v.Node = c.home
		}
	})
}
