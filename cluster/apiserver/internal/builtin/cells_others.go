package builtin

import (
	"cmp"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"
	"time"

	"k8s.io/apimachinery/pkg/util/duration"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
)

func nodeStatus(node *kube.Object) string {
	state := cmp.Or(map[string]string{"True": "Ready", "": "Unknown"}[conditionOf(node, "Ready")], "NotReady")
	if valueAt(node, "spec.unschedulable") == true {
		state += ",SchedulingDisabled"
	}
	return state
}

func nodeRoles(node *kube.Object) string {
	var roles []string
	for key, value := range node.GetLabels() {
		if role, found := strings.CutPrefix(key, "node-role.kubernetes.io/"); found {
			roles = append(roles, role)
		} else if key == "kubernetes.io/role" && value != "" {
			roles = append(roles, value)
		}
	}

	slices.Sort(roles)
	return strings.Join(slices.Compact(roles), ",")
}

func nodeAddress(side string) column {
	return computed(side+"-IP", func(node *kube.Object) string {
		return kube.Field[string](cmp.Or(itemsAt(node, "status.addresses.*", "type", side+"IP")...), "address")
	}).or(none).wide()
}

func eventObject(e *kube.Object) string {
	return strings.TrimSuffix(strings.ToLower(firstAt(e, "involvedObject.kind"))+"/"+firstAt(e, "involvedObject.name"),
		"/")
}

func eventSource(e *kube.Object) string {
	return strings.TrimSuffix(firstAt(e, "source.component reportingComponent")+", "+
		firstAt(e, "source.host reportingInstance"), ", ")
}

func eventCount(e *kube.Object) any {
	return cmp.Or(numberAt(e, "series.count"), numberAt(e, "count"), 1)
}

func quotaUse(name string, ofLimits bool) column {
	return computed(name, func(quota *kube.Object) string {
		var uses []string
		hard := kube.Field[map[string]any](quota, "status", "hard")
		for _, what := range slices.Sorted(maps.Keys(hard)) {
			if strings.HasPrefix(what, "limits.") == ofLimits {
				uses = append(uses, fmt.Sprintf("%s: %s/%v",
					what, cmp.Or(kube.Field[string](quota, "status", "used", what), "0"), hard[what]))
			}
		}
		return strings.Join(uses, ", ")
	})
}

const balancerAddresses = "status.loadBalancer.ingress.*.ip status.loadBalancer.ingress.*.hostname"

func externalAddresses(service *kube.Object) string {
	switch valueAt(service, "spec.type") {
	case "ExternalName":
		return firstAt(service, "spec.externalName")
	case "LoadBalancer":
		return cmp.Or(strings.Join(textsAt(service, balancerAddresses+" spec.externalIPs.*"), ","), "<pending>")
	}
	return strings.Join(textsAt(service, "spec.externalIPs.*"), ",")
}

func servicePorts(service *kube.Object) string {
	var all []string
	for _, p := range itemsAt(service, "spec.ports.*", "", nil) {
		all = append(all, strings.Join(textsAt(p, "port nodePort"), ":")+"/"+firstAt(p, "protocol"))
	}
	return strings.Join(all, ",")
}

func readyEndpoints(o *kube.Object) string {
	var first []string
	total := 0
	for _, subset := range itemsAt(o, "subsets.*", "", nil) {
		addrs := textsAt(subset, "addresses.*.ip")
		numbers := textsAt(subset, "ports.*.port")
		total += len(addrs) * max(len(numbers), 1)
		if len(numbers) == 0 {
			first = append(first, addrs...)
		}
		for i := range min(len(addrs)*len(numbers), maxShown) {
			first = append(first, net.JoinHostPort(addrs[i%len(addrs)], numbers[i/len(addrs)]))
		}
	}

	return abridge(first, total)
}

func ingressPorts(o *kube.Object) string {
	if lengthAt(o, "spec.tls") > 0 {
		return "80, 443"
	}
	return "80"
}

func volumePhase(o *kube.Object) string {
	if o.GetDeletionTimestamp() != nil {
		return "Terminating"
	}
	return firstAt(o, "status.phase")
}

var modeInitials = strings.NewReplacer("Read", "R", "Write", "W", "Once", "O", "Only", "O", "Many", "X", "Pod", "P")

func shortModes(member string) column {
	return computed("Access Modes", func(o *kube.Object) string {
		return modeInitials.Replace(strings.Join(textsAt(o, member+".accessModes.*"), ","))
	})
}

func className(o *kube.Object) string {
	if o.GetAnnotations()["storageclass.kubernetes.io/is-default-class"] == "true" {
		return o.GetName() + " (default)"
	}
	return o.GetName()
}

func subjects(kind string) column {
	return computed(kind+"s", func(o *kube.Object) string {
		var names []string
		for _, subject := range itemsAt(o, "subjects.*", "kind", kind) {
			names = append(names, strings.Join(textsAt(subject, "namespace name"), "/"))
		}
		return strings.Join(names, ", ")
	}).wide()
}

func requestedLifetime(o *kube.Object) string {
	if seconds := numberAt(o, "spec.expirationSeconds"); seconds > 0 {
		return duration.HumanDuration(time.Duration(seconds) * time.Second)
	}
	return none
}

func signingState(o *kube.Object) string {
	states := trueConditions(o, "Approved", "Denied", "Failed")
	if valueAt(o, "status.certificate") != nil {
		states = append(states, "Issued")
	}
	return cmp.Or(strings.Join(states, ","), "Pending")
}

func podCertificateState(o *kube.Object) string {
	return cmp.Or(strings.Join(trueConditions(o, "Issued", "Denied", "Failed"), ","), "Pending")
}

func serviceAvailability(o *kube.Object) string {
	available := cmp.Or(itemsAt(o, "status.conditions.*", "type", "Available")...)
	status, reason := kube.Field[string](available, "status"), kube.Field[string](available, "reason")
	if status != "True" && reason != "" {
		return status + " (" + reason + ")"
	}
	return cmp.Or(status, "Unknown")
}
