package clusterparts

import (
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/internal/kube"
	"github.com/clusterparts/clusterparts/internal/manifest"
)

// UnmarshalJSON strictly decodes and validates a v1 Pod. The error joins a [*FieldError] for each invalid field. If two
// containers use the same port name, the first container wins, as in Kubernetes.
//
// A pod that has a node or an address runs whether or not its manifest is valid. Such a pod is rejected only if its
// kind, namespace or name is wrong. Other unknown or invalid fields are ignored and listed in Unread.
func (p *Pod) UnmarshalJSON(data []byte) error {
	v, err := decodeObject(data, &kubePod{}, "v1", "Pod", (*Pod).validateFields)
	if err != nil && (v.Node != "" || len(v.Addrs) > 0) {
		v.Unread = listUnreadFields(err)
		if v.Unread != nil {
			v.dropInvalidFields()
			err = nil
		}
	}

	if err == nil {
		*p = v
	}

	return err
}

func (k *kubePod) toValue(f *manifest.Faults) Pod {
	p := Pod{
		Namespace:   namespaceOrDefault(&k.Metadata),
		Name:        k.Metadata.Name,
		Labels:      nilIfEmpty(Labels(k.Metadata.Labels)),
		Node:        k.Spec.NodeName,
		Hostname:    k.Spec.Hostname,
		Subdomain:   k.Spec.Subdomain,
		HostNetwork: k.Spec.HostNetwork,
		Terminating: k.Metadata.DeletionTimestamp != nil,
		Finished:    k.Status.Finished(),
		Ready: slices.ContainsFunc(k.Status.Conditions, func(c kubePodCondition) bool {
			return c.Type == "Ready" && c.Status == "True"
		}),
	}

	if one, all := k.Status.PodIP, k.Status.PodIPs; one != "" && (len(all) == 0 || all[0].IP != one) {
		p.Addrs = append(p.Addrs, decodeAddr(f, "status.podIP", one)) // podIP wins if the two disagree
	} else {
		for i, ip := range all {
			p.Addrs = append(p.Addrs, decodeAddr(f, fmt.Sprintf("status.podIPs[%d].ip", i), ip.IP))
		}
	}

	addPorts := func(path string, c *kubeContainer) {
		for i := range c.Ports {
			kp := &c.Ports[i]
			at := fmt.Sprintf("%s.ports[%d]", path, i)
			port := PodPort{kp.Name, Protocol(kp.Protocol).orTCP(), decodePort(f, at+".containerPort", kp.Port)}
			isDuplicate := func(o PodPort) bool { return o.Name == port.Name && o.Protocol == port.Protocol }
			if port.Name != "" && !slices.ContainsFunc(p.Ports, isDuplicate) {
				p.Ports = append(p.Ports, port)
				k.sourcePaths = append(k.sourcePaths, at)
			}
		}
	}

	for i := range k.Spec.Containers {
		addPorts(fmt.Sprintf("spec.containers[%d]", i), &k.Spec.Containers[i])
	}

	for i := range k.Spec.InitContainers {
		if c := &k.Spec.InitContainers[i]; c.IsSidecar() {
			addPorts(fmt.Sprintf("spec.initContainers[%d]", i), c)
		}
	}

	return p
}

// MarshalJSON encodes a v1 Pod with a single container, named "pod", that has all ports. A terminating pod gets a
// deletionTimestamp whose value is meaningless.
func (p Pod) MarshalJSON() ([]byte, error) {
	c := kubeContainer{Container: kube.Container{Name: "pod"}}
	for _, port := range p.Ports {
		c.Ports = append(c.Ports, kubeContainerPort{
			Name:     port.Name,
			Port:     int32(port.Port),
			Protocol: string(port.Protocol.orTCP()),
		})
	}

	k := kubePod{
		TypeMeta: manifest.TypeMeta{APIVersion: "v1", Kind: "Pod"},
		Metadata: manifest.Meta{Namespace: p.Namespace, Name: p.Name, Labels: p.Labels},
		Spec: kubePodSpec{
			PodSpec:    kube.PodSpec{NodeName: p.Node, HostNetwork: p.HostNetwork},
			Hostname:   p.Hostname,
			Subdomain:  p.Subdomain,
			Containers: []kubeContainer{c},
		},
		Status: kubePodStatus{
			PodStatus:  kube.PodStatus{Phase: "Pending"},
			Conditions: []kubePodCondition{{Type: "Ready", Status: "False"}},
		},
	}
	if p.Terminating {
		k.Metadata.DeletionTimestamp = &time.Time{}
	}

	switch {
	case p.Finished:
		k.Status.Phase = "Succeeded"
	case p.Ready || len(p.Addrs) > 0:
		k.Status.Phase = "Running"
	}

	if p.Ready {
		k.Status.Conditions[0].Status = "True"
	}

	for _, a := range p.Addrs {
		k.Status.PodIPs = append(k.Status.PodIPs, kubePodIP{a.String()})
	}

	if len(p.Addrs) > 0 {
		k.Status.PodIP = p.Addrs[0].String()
	}

	return json.Marshal(k)
}
