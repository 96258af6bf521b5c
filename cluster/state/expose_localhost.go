package state

import (
	"context"
	"errors"
	"fmt"

	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

func refuseLocalhost(reason string) error {
	return fmt.Errorf("ExposeOptions.Localhost: %s: %w", reason, errors.ErrUnsupported)
}

// checkNodeForLocalhost refuses a pod whose node's kernel cannot lead the gateways to the pod's localhost.
func (t *Tables) checkNodeForLocalhost(ctx context.Context, node string) error {
	row, err := t.Nodes.Get(ctx, node)
	if err != nil && !errors.Is(err, raftstore.ErrNotFound) {
		return err
	}
	if row.Value.Status.RefusesLocalhost {
		return refuseLocalhost("the kernel of node " + node + " lacks nft_socket or nft_tproxy")
	}

	return nil
}

// checkLocalhostTx refuses a pod whose node could not lead the gateways to the pod's localhost.
func (e *exposure) checkLocalhostTx(tx *raftstore.Tx, pod *workload.Pod) error {
	network, err := tableFactory{}.findNetwork(tx)
	if err != nil {
		return err
	}
	if network.Mode != Namespaces || pod.HostNetwork {
		return refuseLocalhost("the pod has no network namespace, so its localhost is the machine's")
	}
	if pod.RuntimeClass != "" {
		return refuseLocalhost("the runtime of the pod's class may keep its localhost from the node, as gVisor does")
	}

	return nil
}

// withdrawLocalhost undoes an exposure whose gateways have turned out to have no addresses of their own.
func (e *exposure) withdrawLocalhost(ctx context.Context) error {
	_, err := e.tables.Unexpose(ctx, e.pod, e.route.Hosts[0])
	refusal := refuseLocalhost("network policies cannot tell the gateways from their machines")
	return fmt.Errorf("cluster: exposing pod %s: %w", e.pod, errors.Join(refusal, err))
}
