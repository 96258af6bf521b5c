package ingress

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/internal/base/ipam"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/internal/validation"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
	"github.com/clusterparts/clusterparts/service"
)

// DefaultPolicyNamespace is the default of Config.PolicyNamespace.
const DefaultPolicyNamespace = "ingress-nginx"

func (c *Config) checkPolicyPod(errs *validation.FieldErrors) {
	if c.PolicyNamespace != "" {
		errs.Check("PolicyNamespace", manifest.DNSLabel(c.PolicyNamespace))
	}

	for key, value := range c.PolicyLabels {
		if fault := manifest.Label(key, value); fault != "" {
			errs.Addf("PolicyLabels", "has %.80q: %s", key+"="+value, fault)
		}
	}
}

// policyPod returns nil if the gateways count as their nodes.
func (a *addon) policyPod() *state.GatewayPod {
	if a.PolicyNamespace == Off || a.node.Config().PodNetwork.Mode == cluster.SharedAddress {
		return nil
	}

	pod := &state.GatewayPod{Namespace: cmp.Or(a.PolicyNamespace, DefaultPolicyNamespace), Labels: a.PolicyLabels}
	if pod.Labels == nil {
		pod.Labels = clusterparts.Labels{
			"app.kubernetes.io/name":      "ingress-nginx",
			"app.kubernetes.io/instance":  "ingress-nginx",
			"app.kubernetes.io/component": "controller",
		}
	}

	return pod
}

// nameOwnGateway writes this server's gateway into its row. A presence would not do: it ends with its lease, and the
// gateway serves before it has written the next one.
func (a *addon) nameOwnGateway(ctx context.Context) error {
	pod := a.policyPod()
	return a.nameGateways(ctx, func(i cluster.NodeInfo) *state.GatewayPod {
		if i.Name == a.node.Name() {
			return pod
		}
		return i.Status.Gateway
	})
}

// nameGatewaysOfWorkers is the leader's, since servers whose settings differ would undo each other's writes.
func (a *addon) nameGatewaysOfWorkers(ctx context.Context) error {
	pod := a.policyPod()
	return a.nameGateways(ctx, func(i cluster.NodeInfo) *state.GatewayPod {
		switch {
		case !i.Status.Worker:
			return i.Status.Gateway
		case a.Workers != nil && a.selectsNode(i):
			return pod
		}

		return nil
	})
}

// nameGateways keeps each node's Status.Gateway at what wanted returns, until ctx ends or a write fails.
func (a *addon) nameGateways(ctx context.Context, wanted func(cluster.NodeInfo) *state.GatewayPod) error {
	for ev, err := range a.node.Nodes.Watch(ctx) {
		if err != nil {
			return err
		}
		if ev.Op != clusterparts.Put || ev.Value.Status.Gateway.Equal(wanted(ev.Value)) {
			continue
		}

		_, err = a.node.Store.Update(ctx, func(tx *raftstore.Tx) error { return a.putGatewayTx(tx, ev.Key, wanted) })
		switch {
		case errors.Is(err, service.ErrExhausted): // the other gateways, the statuses and the certificates must go on
			a.log.Warn("network policies take a gateway for its node; widen the range of pods, and restart the node",
				"node", ev.Key, "error", err)
		case err != nil && !errors.Is(err, raftstore.ErrNotFound):
			return fmt.Errorf("ingress: writing the gateway into the row of node %s: %w", ev.Key, err)
		}
	}

	return clusterparts.ErrWatchEnded
}

func (a *addon) putGatewayTx(tx *raftstore.Tx, node string, wanted func(cluster.NodeInfo) *state.GatewayPod) error {
	network := a.node.Config().PodNetwork
	rows := table.New[cluster.NodeInfo](a.node.Store, schema.Nodes) // Node.Nodes leaves the status as it is

	return rows.UpdateTx(tx, node, func(i *cluster.NodeInfo) error {
		i.Status.Gateway = wanted(*i)
		if i.Status.Gateway == nil || len(i.Status.Prefixes) > 0 {
			return nil
		}

		// A node that runs no pods needs a prefix for its gateway's address.
		prefixes, err := ipam.AllocatePrefixes(tx, network.Pods, network.NodeBits, node, nil)
		i.Status.Prefixes = prefixes
		return err
	})
}
