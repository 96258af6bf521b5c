package nodeview

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/clientstatus"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/internal/base/containerid"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/scheduler"
)

var statusRule = clientstatus.Rule[corev1.NodeStatus, corev1.NodeCondition]{
	Conditions:    func(s *corev1.NodeStatus) []corev1.NodeCondition { return s.Conditions },
	SetConditions: func(s *corev1.NodeStatus, all []corev1.NodeCondition) { s.Conditions = all },
	Type:          func(c corev1.NodeCondition) string { return string(c.Type) },
	IsReserved:    func(c corev1.NodeCondition) bool { return c.Reason == reasonTrouble },
}

// describeStatus returns the cluster's status with what a client has written. The resources are always the row's.
func (s *stored) describeStatus(n scheduler.Node) corev1.NodeStatus {
	own := &s.info.Status
	out := corev1.NodeStatus{Conditions: describeConditions(own)}
	for _, addr := range own.Addrs {
		out.Addresses = append(out.Addresses, corev1.NodeAddress{Type: corev1.NodeInternalIP, Address: addr.String()})
	}

	out.Addresses = append(out.Addresses, corev1.NodeAddress{Type: corev1.NodeHostName, Address: n.Name})
	if own.State != "" {
		out.NodeInfo = corev1.NodeSystemInfo{
			MachineID:       cmp.Or(own.System.MachineID, own.ID),
			SystemUUID:      own.System.UUID,
			BootID:          own.System.BootID,
			KernelVersion:   own.System.Kernel,
			OSImage:         own.System.OS,
			KubeletVersion:  kube.Release,
			OperatingSystem: own.Labels[corev1.LabelOSStable],
			Architecture:    own.Labels[corev1.LabelArchStable],
		}
	}

	out.DaemonEndpoints.KubeletEndpoint.Port = int32(own.MetricsPort)
	if own.System.Version != "" {
		out.NodeInfo.ContainerRuntimeVersion = containerid.Scheme + strings.TrimPrefix(own.System.Version, "v")
	}

	if s.written.Status != nil { // marking the status encodes it, and most nodes have no client's status
		statusRule.Overlay(&out, s.written.Status, s.written.StatusOf == markStatus(&s.info))
	}

	out.Capacity, out.Allocatable = corev1.ResourceList{}, corev1.ResourceList{}
	for name, amount := range n.Allocatable {
		// FormatQuantity returns only valid quantities.
		offered, _ := resource.ParseQuantity(scheduler.FormatQuantity(name, amount))
		out.Capacity[corev1.ResourceName(name)], out.Allocatable[corev1.ResourceName(name)] = offered, offered

		// An amount that a client has written stays as it is. A worker's sum may overflow.
		_, isWritten := s.info.Resources[name]
		if all := amount + own.Withheld[name]; all > amount && !isWritten {
			out.Capacity[corev1.ResourceName(name)], _ = resource.ParseQuantity(scheduler.FormatQuantity(name, all))
		}
	}

	return out
}

// reasonTrouble marks the conditions that the node has found in itself.
const reasonTrouble = "FoundByNode"

func describeConditions(s *state.NodeStatus) (all []corev1.NodeCondition) {
	add := func(name string, status corev1.ConditionStatus, reason, message string) {
		all = append(all, corev1.NodeCondition{
			Type: corev1.NodeConditionType(name), Status: status, Reason: reason, Message: message,
			LastHeartbeatTime: metav1.NewTime(s.Since), LastTransitionTime: metav1.NewTime(s.Since),
		})
	}

	for _, name := range []string{state.MemoryPressure, state.DiskPressure, state.PIDPressure} {
		if _, has := s.Conditions[name]; !has && s.State.HasLease() {
			add(name, corev1.ConditionFalse, "No"+name, "")
		} else if !has {
			add(name, corev1.ConditionUnknown, "NodeStatusUnknown", "")
		}
	}

	troubles := map[string]string{}
	maps.Copy(troubles, s.Warnings)
	maps.Copy(troubles, s.Conditions)

	for _, name := range slices.Sorted(maps.Keys(troubles)) {
		add(name, corev1.ConditionTrue, reasonTrouble, troubles[name])
	}

	for _, name := range []string{state.DiskFailure, state.AddressLost} {
		if reason, has := s.Conditions[name]; has && s.State.HasLease() {
			add(string(corev1.NodeReady), corev1.ConditionFalse, name, reason)
			return all
		}
	}

	ready := corev1.ConditionUnknown
	if s.State == state.Up {
		ready = corev1.ConditionTrue
	} else if s.State.HasLease() {
		ready = corev1.ConditionFalse
	}

	add(string(corev1.NodeReady), ready, cmp.Or(string(s.State), "NeverJoined"), s.Message)
	return all
}
